// Building blocks for the views: DOM helpers, and the elements that several pages draw.
// Untrusted text is never parsed as HTML. The Content-Security-Policy enforces this.

import { datacenter, escapePath, settings } from "./api.js";

const EFFECTS = 8; // effects shown for one cause, such as a host with members of many clusters

/** True while the page has no current data. It must then claim nothing about the present. */
export let outdated = false;
/** True while responses fail or are overdue. Without a leader, a page is outdated but answered. */
export let unanswered = false;
export const setFreshness = (state) => ({ outdated, unanswered } = state);

/** Creates an element, as in h('a.lost', {href}, 'text'). Arrays of children are flattened, and
 * null, undefined and false are skipped. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  const present = (value) => value !== null && value !== undefined && value !== false;
  if (classes.length) element.classList.add(...classes);
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "style") Object.assign(element.style, value);
    else if (name.startsWith("on")) element[name] = value;
    else if (present(value)) element.setAttribute(name, value);
  }
  for (const child of children.flat(Infinity)) if (present(child)) element.append(child);
  return element;
}

/** Updates the children of `old` to match those of `updated`. Unchanged nodes are kept, which
 * preserves focus and selection. */
export function patch(old, updated) {
  const wanted = [...updated.childNodes];
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
  wanted.forEach((node, at) => {
    const there = old.childNodes[at];
    if (!there) return old.append(node);
    if (there.isEqualNode(node)) return;
    if (!node.tagName || there.tagName !== node.tagName) return there.replaceWith(node);
    for (const { name } of [...there.attributes])
      if (!node.hasAttribute(name) && name !== "open") there.removeAttribute(name);
    for (const { name, value } of node.attributes) {
      if (name === "style") there.style.cssText = value;
      else if (name !== "open") there.setAttribute(name, value);
    }
    there.onclick = node.onclick;
    patch(there, node);
  });
}

export const href = (view, name, query) =>
  `#/${view}/${escapePath(name)}${query ? "?" + new URLSearchParams(query) : ""}`;
export const link = (view, name, text = name) => h("a", { href: href(view, name) }, text);
export const card = (title, ...children) => h("section", title && h("h2", title), children);
/** The API does not say which of the two is true, so that a token cannot find out hidden names. */
export const missing = (noun) =>
  card(null, `This ${noun} does not exist, or the token may not read it.`);
/** Draws a status in its colour. Without current data, nothing counts as passing. */
export function state(status, text = status) {
  if (outdated && status === "passing")
    return h("span.state.unknown", "unknown ", text && h("small", `(was ${text})`));
  const known = ["passing", "critical", "unknown", "expected"].includes(status);
  return h("span.state." + (known ? status : "warning"), text);
}

/** The pages that the program carries besides those in docs/runbooks, by their names. */
export const OTHER_PAGES = new Map([
  ["doctor", "docs/reference/doctor.md"],
  ["troubleshooting", "docs/how-to/troubleshooting.md"],
]);
/** Links to a path of the manual. If the program does not carry that page, the path is shown. */
export function manualLink(target, text) {
  const [path, at] = target.split("#");
  const name = path.replace(/.*\/|\.md$/g, "");
  if (path.startsWith("docs/runbooks/") || OTHER_PAGES.get(name) === path)
    return h("a", { href: href("runbooks", name, at && { at }) }, text ?? at ?? name);
  return text ? [text, h("small.elsewhere", ` (${target})`)] : target;
}
/** Turns the paths of the manual in a server's text into links, and its commands into code. */
export const withLinks = (text = "") =>
  text.split(/(`[^`]*`|docs\/[\w/-]+\.md(?:#[\w-]+)?)/).map((part, at) => {
    if (at % 2 === 0) return part;
    return part.startsWith("`") ? h("code", part.slice(1, -1)) : manualLink(part);
  });

/** Returns the causes in a server's list of problems, each with the effects that follow it. */
export function causesOf(problems) {
  const causes = [];
  for (const one of problems) {
    if (one.Effect && causes.length) causes.at(-1).effects.push(one);
    else causes.push({ ...one, Severity: one.GroupSeverity ?? one.Severity, effects: [] });
  }
  return causes;
}
/** Draws a result of causesOf. Advice from old data may do harm, so an outdated page shows it only
 * if the problem is `current`. */
export const problem = ({ Severity, Text, Summary, Advice, Runbook, effects = [], current }) =>
  h(
    "p.problem",
    h("strong." + Severity, Text ?? Summary),
    " ",
    (!outdated || current) && withLinks(Advice),
    effects
      .slice(0, EFFECTS)
      .map((one) => h("span.effect", "Effect: ", one.Summary, " ", one.Detail)),
    effects.length > EFFECTS &&
      h("span.effect", `And ${count(effects.length - EFFECTS, "more effect")}.`),
    Runbook && h("small.runbook", "Runbook: ", manualLink(Runbook)),
  );
const zones = new Intl.DateTimeFormat("en", { timeZoneName: "longOffset" });
/** Draws a time in the browser's zone, as in "2026-01-31 13:00:00 UTC+01:00". */
export function clock(time) {
  const date = new Date(time);
  const offset = isNaN(date) ? "" : zones.format(date).replace(/.*GMT(\+00:00)?/, "");
  // The Swedish locale formats dates as in ISO 8601.
  return h("time", `${date.toLocaleString("sv")} UTC${offset}`);
}
export const count = (number, noun) =>
  `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
export function size(bytes) {
  const power = Math.min(3, Math.floor(Math.log2(bytes || 1) / 10));
  return power ? `${(bytes / 1024 ** power).toFixed(1)} ${" KMG"[power]}iB` : `${bytes} B`;
}
/** Returns why a check has its status. A maintenance check has its reason in Notes. */
export const reason = (check) =>
  check.Output ||
  check.Notes ||
  (check.Status === "passing" ? "" : "The check has reported no reason. It may not have run yet.");
/** Returns the DNS name of a service in the datacenter on display. `tag` may be empty. */
export const dnsName = (tag, service) =>
  [tag, service, "service", datacenter !== settings.Datacenter && datacenter, settings.Domain]
    .filter(Boolean)
    .join(".");
export const holderOf = (session) => session.Name || session.ID;

/** Draws a table. `drawHead` returns the th element for a heading. */
export function table(heads, rows, drawHead = (head) => h("th", { scope: "col" }, head)) {
  if (!rows.length)
    return h("p", h("small", settings.ACLs ? "None visible to this token." : "None."));
  return h(
    heads.length > 3 ? "table.wide" : "table",
    h("thead", h("tr", heads.map(drawHead))),
    h(
      "tbody",
      rows.map((row) =>
        h(
          "tr",
          row.map((cell, at) => h("td", { "data-head": heads[at] }, h("div", cell))),
        ),
      ),
    ),
  );
}

export function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    if (!groups.has(keyOf(item))) groups.set(keyOf(item), []);
    groups.get(keyOf(item)).push(item);
  }
  return groups;
}

/** Returns the value of a KV entry as a string, or null if it is not valid UTF-8. */
export function textOf(entry) {
  try {
    const bytes = Uint8Array.from(atob(entry.Value ?? ""), (letter) => letter.charCodeAt(0));
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}
