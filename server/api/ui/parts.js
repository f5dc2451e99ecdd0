// Building blocks for the views: DOM helpers, and the elements that several pages draw.
// Untrusted text is never parsed as HTML. The Content-Security-Policy enforces this.

import { datacenter, escapePath, localTime, settings } from "./api.js";

const EFFECTS = 8; // effects shown for one cause, such as a host with members of many clusters

/** True while the page has no current data. It must then claim nothing about the present. */
export let outdated = false;
/** True while the status fails or is overdue. Without a leader, a page is outdated but answered. */
export let unanswered = false;
/** True if the token may not read some of the page's data. */
export let restricted = false;
export const setFreshness = (state) => ({ outdated, unanswered, restricted } = state);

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
/** Returns the address of the present page with some parameters changed. */
export function addressWith(changes) {
  const [, path, query] = location.hash.match(/^([^?]*)\??(.*)/);
  const kept = Object.fromEntries(new URLSearchParams(query));
  return `${path.length > 2 ? path : "#/overview"}?${new URLSearchParams({ ...kept, ...changes })}`;
}
export const link = (view, name, text = name) => h("a", { href: href(view, name) }, text);
export const card = (title, ...children) => h("section", title && h("h2", title), children);
/** The API does not say which of the two is true, so that a token cannot find out hidden names. */
export const missing = (noun) =>
  card(null, `This ${noun} does not exist, or the token may not read it.`);
/** Stands for a value that the token may not read. */
export const concealed = (text = "hidden from this token") => h("small.concealed", text);
/** Draws a part of a page once the `responses` that it needs have arrived. */
export const once = (responses, draw) =>
  responses.includes(undefined)
    ? h("p", h("small", outdated ? "No data has arrived." : "Loading…"))
    : draw();
/** Draws the first `limit` items, and counts the others. */
export const firstOf = (items, limit, draw) => [
  items.slice(0, limit).map((item) => draw(item)),
  items.length > limit &&
    h("div", h("small", `and ${(items.length - limit).toLocaleString("en")} more`)),
];
/** Returns a card's title, which says so if the card has only the latest `limit` of the items. */
export const latestOf = (title, items, limit) =>
  items.length > limit
    ? `${title} (the latest ${limit} of ${items.length.toLocaleString("en")})`
    : title;
/** Draws a report that may no longer be true. */
export const was = (text) =>
  h("span.state.unknown", "unknown ", text && h("small", `(was ${text})`));
/** Draws a status in its colour. Without current data, nothing counts as passing. */
export function state(status, text = status) {
  if (outdated && status === "passing") return was(text);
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
    const [, runbook] = part.match(/^`proconsul runbook ([a-z-]+)`$/) ?? [];
    if (runbook) return link("runbooks", runbook, h("code", part.slice(1, -1)));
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
export const problem = ({
  Severity,
  Text,
  Summary,
  Advice,
  Runbook,
  effects = [],
  current,
  note,
}) =>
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
    note && h("small.note", note),
    Runbook && h("small.runbook", "Runbook: ", manualLink(Runbook)),
  );
export const clock = (time) => h("time", localTime(time));
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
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

export const bytesOf = (entry) =>
  Uint8Array.from(atob(entry.Value ?? ""), (letter) => letter.charCodeAt(0));

/** Returns the value of a KV entry as a string, or null if it is not valid UTF-8. */
export function textOf(entry) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytesOf(entry));
  } catch {
    return null;
  }
}

/** Returns the text of a KV entry, or else its value in base64. A missing key gives undefined. */
export const valueOf = (entry) => entry.Key && (textOf(entry) ?? entry.Value);
