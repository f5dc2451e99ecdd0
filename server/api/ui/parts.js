// Building blocks for the views: DOM helpers, API requests, and live queries.
// Untrusted text is never parsed as HTML. The Content-Security-Policy enforces this.

const ROWS = 100; // rows shown initially, and added by "Show more"
const EFFECTS = 8; // effects shown for one cause, such as a host with members of many clusters
const PAUSE_MS = 1000; // minimum delay between two requests of a live query
const PAUSE_MS_MAX = 5000; // the delay after a slow or large response, unless the query is paced
const OVERDUE_MS = 7000; // A server without a leader withdraws its verdict after the same time.
export const TIMEOUT_MS = 15000;
const BYTES_PER_MS = 500; // limits the average traffic of a query
const PACED_BYTES_PER_MS = 100; // limits the average traffic of a paced query

export const settings = await (await fetch("settings.json")).json();
/** The datacenter that the page shows. It is part of the URL, so that a shared link shows the same
 * one. */
export const datacenter = new URLSearchParams(location.search).get("dc") || settings.Datacenter;

/** True while the page has no current data. It must then claim nothing about the present. */
export let outdated = false;

// --- elements ---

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
function patch(old, updated) {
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

export const escapePath = (name) => name.split("/").map(encodeURIComponent).join("/");
export const href = (view, name, query) =>
  `#/${view}/${escapePath(name)}${query ? "?" + new URLSearchParams(query) : ""}`;
export const link = (view, name, text = name) => h("a", { href: href(view, name) }, text);
export const card = (title, ...children) => h("section", title && h("h2", title), children);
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
/** Draws a result of causesOf. */
export const problem = ({ Severity, Text, Summary, Advice, Runbook, effects = [] }) =>
  h(
    "p.problem",
    h("strong." + Severity, Text ?? Summary),
    " ",
    withLinks(Advice),
    effects
      .slice(0, EFFECTS)
      .map((one) => h("span.effect", "Effect: ", one.Summary, " ", one.Detail)),
    effects.length > EFFECTS &&
      h("span.effect", `And ${count(effects.length - EFFECTS, "more effect")}.`),
    Runbook && h("small.runbook", "Runbook: ", manualLink(Runbook)),
  );
// The Swedish locale formats dates as in ISO 8601.
export const clock = (time) => h("time", new Date(time).toLocaleString("sv"));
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

// --- requests ---

let skewMs = 0;
/** Returns the current time corrected for clock skew, so that it can be compared with journal
 * timestamps. */
export const now = () => Date.now() + skewMs;

/** Requests /v1/`path` in the datacenter `where`. A 404 response yields an empty array as `data`.
 * Any other failure throws. */
export async function callApi(path, options, where = datacenter) {
  if (where !== settings.Datacenter)
    path += `${path.includes("?") ? "&" : "?"}dc=${encodeURIComponent(where)}`;
  const token = sessionStorage.getItem("token");
  const response = await fetch("/v1/" + path, {
    cache: "no-store",
    headers: token ? { "X-Consul-Token": token } : {},
    ...options,
  });
  const text = await response.text();
  const skew = Date.parse(response.headers.get("Date")) + 500 - Date.now();
  skewMs = Math.abs(skew) > 2000 ? skew : 0;
  if (!response.ok && response.status !== 404)
    throw Object.assign(new Error(text), { status: response.status });
  // Parse a key's Flags as a string, because a JavaScript number cannot hold 64 bits. In other
  // responses, clients choose the names of some members.
  const json = path.startsWith("kv/") ? text.replace(/"Flags": ?(\d+)/g, '"Flags":"$1"') : text;
  return {
    data: response.ok ? JSON.parse(json) : [],
    bytes: text.length,
    ageMs: Number(response.headers.get("X-Consul-LastContact")),
    leaderless: response.headers.get("X-Consul-KnownLeader") === "false",
  };
}

const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

/** The state and live queries of one page. A view lasts until the user navigates to another
 * page. */
export class View {
  // Each live query has its latest `data` and `trouble`. The data was true at `trueAt`, and counts
  // as current until `currentUntil`.
  #queries = [];
  #requests = new AbortController();
  #limit = ROWS;
  #closed = false;
  #timer;
  #paint = () => {};

  constructor(root, name, query) {
    Object.assign(this, { root, name, query });
  }

  close() {
    this.#closed = true;
    clearInterval(this.#timer);
    this.#requests.abort();
  }

  /** Returns a sentence that gives the age of the oldest data on the page. */
  #age() {
    const oldest = Math.min(...this.#queries.filter((one) => !one.denied).map((one) => one.trueAt));
    if (!oldest) return "No current data has arrived.";
    return `The last data is ${duration(Date.now() - oldest)} old.`;
  }

  /** Requests a query's data once, and returns the pause before the next request. */
  async #poll(query) {
    const path = typeof query.path === "function" ? query.path() : query.path;
    const signal = AbortSignal.any([this.#requests.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    const begun = Date.now();
    const responses = [];
    const get = async (one) => {
      // Use stale reads, because the web UI is needed most when there is no leader.
      const response = await callApi(`${one}${one.includes("?") ? "&" : "?"}stale`, { signal });
      responses.push(response);
      return response.data;
    };
    try {
      const data = await query.extend(await get(path), get);
      const bytes = responses.reduce((sum, one) => sum + one.bytes, 0);
      const ageMs = Math.max(...responses.map((one) => one.ageMs));
      const leaderless = responses.some((one) => one.leaderless);
      const cost = Math.min(PAUSE_MS_MAX, Math.max(5 * (Date.now() - begun), bytes / BYTES_PER_MS));
      const pause = Math.max(PAUSE_MS, cost, query.paced ? bytes / PACED_BYTES_PER_MS : 0);
      const current = !leaderless && ageMs < OVERDUE_MS && data?.Current !== false;
      query.data = query.take(data);
      query.trouble = !current && "The server that responded has no contact with a leader.";
      query.currentUntil = current ? begun + pause + OVERDUE_MS : 0;
      // A server that has not had a leader since its start does not know the age of its data.
      if (current || ageMs > 0) query.trueAt = begun - ageMs;
      return pause;
    } catch (error) {
      query.denied = error.status === 403;
      query.currentUntil = 0;
      query.trouble = `Retrying after an error: ${error.message}`;
      if (query.denied) {
        query.data = query.take(null);
        query.trouble =
          `${error.message} for /v1/${path.split("?")[0]}. Enter a token with read permission, ` +
          "such as monitoring.token from the site directory.";
      }
      return PAUSE_MS;
    }
  }

  /** Polls a query. All windows of a browser share six connections to a host, so blocking queries
   * would make them wait for each other. */
  async #follow(query) {
    while (!this.#closed && !query.denied) {
      const first = query.data === undefined;
      const pause = document.hidden ? PAUSE_MS : await this.#poll(query);
      if (first) this.redraw();
      await sleep(pause);
    }
  }

  /** Sets `outdated` and the banner. Data also expires without an error, as when the agent is
   * frozen or the window has been hidden. */
  #checkAge() {
    const late = this.#queries.find((one) => !one.denied && Date.now() > one.currentUntil);
    const banner = document.getElementById("trouble");
    let text = this.#queries.find((one) => one.denied)?.trouble ?? "";
    outdated = Boolean(late);
    if (outdated)
      text = `This page may be out of date. ${late.trouble || "Waiting for the agent's response."}`;
    if (banner.textContent !== text) banner.textContent = text;
    this.root.classList.toggle("outdated", outdated);
  }

  /** Calls `draw` every second with the latest response of each source, and displays the result. A
   * response that ACLs deny is passed as null. A source is a path, or an object with a `path` or a
   * function that returns one. Its `take` converts each response, and a `paced` source pauses for
   * longer after a large one. Its `extend` gets the response and a function that requests another
   * path, and returns the data for `take`. */
  live(sources, draw) {
    const container = this.root.appendChild(h("div"));
    this.#queries = sources.map((source) => ({
      extend: (data) => data,
      take: (data) => data,
      trueAt: 0,
      currentUntil: Date.now() + OVERDUE_MS,
      ...(source.path ? source : { path: source }),
    }));
    this.#paint = () => {
      const responses = this.#queries.map((query) => query.data);
      this.#checkAge();
      patch(
        container,
        h(
          "div",
          h("p.age", outdated && [h("strong", "The present state is unknown. "), this.#age()]),
          responses.includes(undefined) ? h("p", "Loading…") : draw(...responses),
        ),
      );
    };
    this.#queries.forEach((query) => this.#follow(query));
    this.#timer = setInterval(() => document.hidden || this.#paint(), 1000);
    this.#paint();
  }

  /** Requests all data at once, so that the page shows the result of a write. */
  async refresh() {
    await Promise.all(this.#queries.map((query) => this.#poll(query)));
    this.redraw();
  }

  redraw() {
    if (!this.#closed) this.#paint();
  }

  /** Stores a setting in the URL, so that a shared link shows the same view. */
  remember(name, value) {
    this.query.set(name, value);
    history.replaceState(null, "", location.hash.split("?")[0] + "?" + this.query);
    this.#paint();
  }

  search(...more) {
    const oninput = (event) => this.remember("q", event.target.value);
    this.root.append(
      h(
        "div.tools",
        h("input", {
          type: "search",
          "aria-label": "Search",
          placeholder: "Search (press /)",
          value: this.query.get("q"),
          oninput,
        }),
        more,
      ),
    );
  }

  /** Draws the items that contain all search words, up to the row limit, with a "Show more" button
   * if there are more. */
  found(items, textOfItem, draw) {
    const words = (this.query.get("q") ?? "").toLowerCase().split(" ");
    const all = (items ?? []).filter((item) =>
      words.every((word) => textOfItem(item).toLowerCase().includes(word)),
    );
    const onclick = () => {
      this.#limit += ROWS;
      this.#paint();
    };
    return [
      draw(all.slice(0, this.#limit)),
      all.length > this.#limit &&
        h(
          "p",
          h("button", { onclick }, "Show more"),
          ` ${this.#limit} of ${all.length.toLocaleString("en")}`,
        ),
    ];
  }
}
