// Building blocks for the views: DOM helpers, API requests, and live queries.
// Untrusted text is never parsed as HTML. The Content-Security-Policy enforces this.

const ROWS = 100; // rows shown initially, and added by "Show more"
const PAUSE_MS = 500; // minimum delay between two requests of a live query
const PACED_BYTES_PER_MS = 100; // limits the average traffic of a paced query

export const settings = await (await fetch("settings.json")).json();
/** The datacenter that the page shows. It is part of the URL, so that a shared link shows the same
 * one. */
export const datacenter = new URLSearchParams(location.search).get("dc") || settings.Datacenter;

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
      else there.setAttribute(name, value);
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
export const state = (status, text = status) =>
  h("span.state." + (["passing", "critical"].includes(status) ? status : "warning"), text);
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
export const holderOf = (session) => session.Name || session.ID;

export function table(heads, rows) {
  if (!rows.length)
    return h("p", h("small", settings.ACLs ? "None visible to this token." : "None."));
  return h(
    heads.length > 3 ? "table.wide" : "table",
    h(
      "thead",
      h(
        "tr",
        heads.map((head) => h("th", { scope: "col" }, head)),
      ),
    ),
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
  return {
    // Parse Flags as a string, because a JavaScript number cannot hold 64 bits.
    data: response.ok ? JSON.parse(text.replace(/"Flags":(\d+)/g, '"Flags":"$1"')) : [],
    bytes: text.length,
    index: response.headers.get("X-Consul-Index"),
    leaderless: response.headers.get("X-Consul-KnownLeader") === "false",
  };
}

const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** The state and live queries of one page. A view lasts until the user navigates to another
 * page. */
export class View {
  #troubles = new Map();
  #requests = new AbortController();
  #limit = ROWS;
  #closed = false;
  #paint = () => {};

  constructor(root, name, query) {
    Object.assign(this, { root, name, query });
  }

  /** Aborts the pending requests. All tabs share six connections per host, so a hidden tab must
   * release its connections. */
  interrupt() {
    this.#requests.abort();
    this.#requests = new AbortController();
  }

  close() {
    this.#closed = true;
    this.interrupt();
  }

  #report(source, trouble) {
    const text = [...this.#troubles.set(source, trouble).values()].find(Boolean) ?? "";
    const line = document.getElementById("trouble");
    if (!this.#closed && line.textContent !== text) line.textContent = text;
  }

  /** Runs a blocking query in a loop and passes each response to `take`. `source` is a path, or a
   * function that returns the next path. A `paced` query pauses for longer after a large
   * response. */
  async follow(source, take, paced) {
    for (let index = 0, due = 0; !this.#closed; await sleep(index ? PAUSE_MS : 2 * PAUSE_MS)) {
      if (document.hidden || performance.now() < due) continue;
      const path = typeof source === "function" ? source() : source;
      const signal = AbortSignal.any([
        this.#requests.signal,
        AbortSignal.timeout(index ? 45000 : 15000),
      ]);
      try {
        // Use stale reads, because the web UI is needed most when there is no leader.
        const response = await callApi(
          `${path}${path.includes("?") ? "&" : "?"}stale&wait=30s&index=${index}`,
          { signal },
        );
        if (paced) due = performance.now() + response.bytes / PACED_BYTES_PER_MS;
        index = response.leaderless ? 0 : (response.index ?? 0);
        this.#report(
          source,
          response.leaderless &&
            "The server that responded knows no leader. This page shows its last known state.",
        );
        take(response.data);
      } catch (error) {
        index = 0;
        if (error.name === "AbortError") continue;
        if (error.status === 403) {
          this.#report(
            source,
            `${error.message} for /v1/${path.split("?")[0]}. Enter a token with read permission, ` +
              "such as monitoring.token from the site directory.",
          );
          return take(null);
        }
        this.#report(
          source,
          `This page may be out of date. Retrying after an error: ${error.message}`,
        );
      }
    }
  }

  /** Calls `draw` with the latest response of each source, and displays the result. A response that
   * ACLs deny is passed as null. */
  live(sources, draw) {
    const container = this.root.appendChild(h("div", h("p", "Loading…")));
    const responses = sources.map(() => undefined);
    this.#paint = () =>
      responses.includes(undefined) || patch(container, h("div", draw(...responses)));
    sources.forEach((source, at) =>
      this.follow(
        source.path ?? source,
        (data) => {
          responses[at] = source.take ? source.take(data) : data;
          this.#paint();
        },
        source.paced,
      ),
    );
  }

  redraw() {
    if (!this.#closed) this.#paint();
  }

  /** Redraws the view every second, to keep durations and timelines current. */
  async tick() {
    for (; !this.#closed; await sleep(1000)) if (!document.hidden) this.#paint();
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
