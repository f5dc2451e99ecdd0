// The Runbooks pages. They draw the subset of Markdown that the runbooks use, and need neither a
// token nor a server. tests/e2e/diagnostics/test_web_ui.py compares each page with a full parser's.

import { request, sleep } from "./api.js";
import { OTHER_PAGES, card, h, manualLink, table } from "./parts.js";

const RETRY_MS = 1000;
const SPAN = /(`[^`]+`|\*\*.+?\*\*|\*\w[^*]*\*|\[[^\]]+\]\([^)]+\))/s;
const ITEM = /^(?:-|\d+\.) /;

/** Draws the code, emphasis and links in a text. `path` is the page's path in the manual. */
function inline(text, path) {
  return text.split(SPAN).map((part, at) => {
    if (at % 2 === 0) return part;
    if (part.startsWith("`")) return h("code", part.slice(1, -1).replaceAll("\n", " "));
    if (part.startsWith("**")) return h("strong", inline(part.slice(2, -2), path));
    if (part.startsWith("*")) return h("em", inline(part.slice(1, -1), path));
    const [label, target] = part.slice(1, -1).split("](");
    return manualLink(
      new URL(target, "file:///" + path).href.replace("file:///", ""),
      inline(label, path),
    );
  });
}

/** Removes the leading lines that pass the test, and returns them. */
function takeWhile(lines, test) {
  const end = lines.findIndex((line) => !test(line));
  return lines.splice(0, end < 0 ? lines.length : end);
}

// Each of the following functions removes one block from the start of `lines`, and draws it.

function heading(lines, path) {
  const [, marks, text] = lines.shift().match(/^(#+) (.*)/);
  const anchor = text
    .toLowerCase()
    .replace(/[^\w -]/g, "")
    .replaceAll(" ", "-");
  return h("h" + marks.length, { "data-anchor": anchor }, inline(text, path));
}

function code(lines) {
  lines.shift();
  const text = takeWhile(lines, (line) => line !== "```").join("\n");
  lines.shift();
  // A command follows a prompt, and continues after a backslash or an operator.
  const parts = text.split(/^(\w+@[\w-]+[#$] )((?:.*[\\&|]\n)*.*)/m);
  return h(
    "pre",
    parts.map((part, at) => h(["samp", "span.prompt", "kbd"][at % 3], part)),
  );
}

function grid(lines, path) {
  const [heads, , ...rows] = takeWhile(lines, (line) => line.startsWith("|")).map((line) =>
    line
      .split(/(?<!\\)\|/)
      .slice(1, -1)
      .map((cell) => cell.trim().replaceAll("\\|", "|")),
  );
  return table(
    heads,
    rows.map((row) => row.map((cell) => inline(cell, path))),
    (head) => h("th", { scope: "col" }, inline(head, path)),
  );
}

function list(lines, path) {
  const start = lines[0].match(/^\d+/)?.[0];
  const items = [];
  while (ITEM.test(lines[0] ?? "")) {
    const indent = lines[0].match(ITEM)[0].length;
    const item = [lines.shift(), ...takeWhile(lines, (line) => !line.slice(0, indent).trim())];
    items.push(
      h(
        "li",
        blocks(
          item.map((line) => line.slice(indent)),
          path,
        ),
      ),
    );
  }
  return h(start ? "ol" : "ul", { start }, items);
}

function paragraph(lines, path) {
  const text = takeWhile(lines, (line) => line && !/^(- |1\. |```)/.test(line));
  return h("p", inline(text.join("\n"), path));
}

function blocks(lines, path) {
  const drawn = [];
  while (lines.length) {
    const [line] = lines;
    if (!line || line.startsWith("<!--")) lines.shift();
    else if (/^#+ /.test(line)) drawn.push(heading(lines, path));
    else if (line.startsWith("```")) drawn.push(code(lines));
    else if (line.startsWith("|")) drawn.push(grid(lines, path));
    else if (ITEM.test(line)) drawn.push(list(lines, path));
    else drawn.push(paragraph(lines, path));
  }
  return drawn;
}

const texts = new Map();

/** Returns the Markdown of a page, or null if there is none. Waits while the agent is silent and
 * `isWanted` returns true. */
async function load(name, isWanted = () => true) {
  while (!texts.has(name) && isWanted())
    await request(encodeURIComponent(name) + ".md").then(
      ({ ok, text }) => texts.set(name, ok ? text : null),
      (error) => (error.refused ? texts.set(name, null) : sleep(RETRY_MS)),
    );
  return texts.get(name);
}

/** Loads all pages, so that they open while the agent is down. */
export async function preloadRunbooks() {
  await load("agent-down");
  const index = await load("troubleshooting");
  for (const [, name] of index?.matchAll(/runbooks\/([\w-]+)\.md/g) ?? []) await load(name);
  await load("doctor");
}

export async function runbook(view) {
  const name = view.name || "troubleshooting";
  const page = h("div.manual", "Loading…");
  view.root.replaceChildren(page);
  const text = await load(name, () => !view.closed);
  if (!text) {
    page.replaceChildren(card(null, "There is no runbook of this name."));
    return;
  }
  const path = OTHER_PAGES.get(name) ?? `docs/runbooks/${name}.md`;
  const [title, ...body] = blocks(text.split("\n"), path);
  const hint =
    !OTHER_PAGES.has(name) &&
    h(
      "p.hint",
      "The output is from an ",
      manualLink(OTHER_PAGES.get("troubleshooting"), "example site"),
      ". Replace its names and addresses with yours.",
    );
  page.replaceChildren(title, card(null, hint, body));
  const chosen = body.find((block) => block.dataset.anchor === view.query.get("at"));
  chosen?.setAttribute("aria-current", "true");
  chosen?.scrollIntoView();
}
