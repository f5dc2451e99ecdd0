// The live queries of a page, and the banner that says what is wrong with them.

import { OVERDUE_MS, agent, callApi, currentToken, sleep } from "./api.js";
import { clock, h, manualLink, outdated, patch, setFreshness, withLinks } from "./parts.js";

const ROWS = 100; // rows shown initially, and added by "Show more"
const PAUSE_MS = 1000; // minimum delay between two requests of a live query
const PAUSE_MS_MAX = 5000; // the delay after a slow, large or denied request, unless it is paced
const BYTES_PER_MS = 500; // limits the average traffic of a query
const PACED_BYTES_PER_MS = 100; // limits the average traffic of a paced query

const silentAgent = () => [
  `The agent ${agent.name ? agent.name + " " : ""}at ${location.host} has not responded since `,
  clock(agent.silentSince),
  withLinks(
    ". On its host, run `systemctl status proconsul`. If you use an SSH tunnel, check that too. " +
      "This page recovers by itself. Runbook: ",
  ),
  manualLink("docs/runbooks/agent-down.md"),
];

const NO_LEADER =
  "The server that responded has no contact with a leader. Runbook: docs/runbooks/no-leader.md";

function refusalOf(error, path) {
  if (!error.message.startsWith("Permission denied")) return error.message;
  return (
    `${error.message} The request was /v1/${path.split("?")[0]}. ` +
    (currentToken() ? "Sign out, and use a token" : "Enter a token") +
    " with read permission, such as monitoring.token from the site directory."
  );
}

function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

/** The state and live queries of one page. A view lasts until the user navigates to another
 * page. */
export class View {
  // Each live query has its latest `data` and `trouble`. The data was true at `trueAt`, and counts
  // as current until `currentUntil`. The next response is due at `dueAt`.
  #queries = [];
  #requests = new AbortController();
  #moreRows = 0;
  #timer;
  #paint = () => this.#checkAge();

  constructor(root, name, query) {
    Object.assign(this, { root, name, query });
    this.#timer = setInterval(() => document.hidden || this.#paint(), 1000);
    this.#paint();
  }

  get closed() {
    return this.#requests.signal.aborted;
  }

  close() {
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
    const { signal } = this.#requests;
    const begun = Date.now();
    const responses = [];
    const get = async (one) => {
      // Use stale reads, because the web UI is needed most when there is no leader.
      const response = await callApi(`${one}${one.includes("?") ? "&" : "?"}stale`, { signal });
      responses.push(response);
      return response.data;
    };
    try {
      const data = path ? await query.extend(await get(path), get) : null;
      const bytes = responses.reduce((sum, one) => sum + one.bytes, 0);
      const ageMs = Math.max(0, ...responses.map((one) => one.ageMs));
      const leaderless = responses.some((one) => one.leaderless);
      const cost = Math.min(PAUSE_MS_MAX, Math.max(5 * (Date.now() - begun), bytes / BYTES_PER_MS));
      const pause = Math.max(PAUSE_MS, cost, query.paced ? bytes / PACED_BYTES_PER_MS : 0);
      const current = !leaderless && ageMs < OVERDUE_MS && data?.Current !== false;
      query.data = query.take(data);
      query.denied = false;
      query.trouble = !current && NO_LEADER;
      query.dueAt = begun + pause + OVERDUE_MS;
      query.currentUntil = current ? query.dueAt : 0;
      // A server that has not had a leader since its start does not know the age of its data.
      if (current || ageMs > 0) query.trueAt = begun - ageMs;
      return pause;
    } catch (error) {
      query.denied = [301, 403].includes(error.status);
      query.currentUntil = query.dueAt = 0;
      query.trouble = query.denied ? refusalOf(error, path) : `${error.message} Retrying.`;
      if (query.denied) query.data = query.take(null);
      return query.denied ? PAUSE_MS_MAX : PAUSE_MS;
    }
  }

  /** Polls a query. All windows of a browser share six connections to a host, so blocking queries
   * would make them wait for each other. */
  async #follow(query) {
    while (!this.closed) {
      const first = query.data === undefined;
      const pause = document.hidden ? PAUSE_MS : await this.#poll(query);
      if (first) this.redraw();
      await sleep(pause);
    }
  }

  /** Sets `outdated` and the banner. Data also expires without an error, as when the agent is
   * frozen or the window has been hidden. */
  #checkAge() {
    const asked = this.#queries.filter((one) => !one.denied);
    const late = asked.find((one) => Date.now() > one.currentUntil);
    const silent = Boolean(agent.silentSince);
    let text = this.#queries.find((one) => one.denied)?.trouble;
    if (late)
      text = withLinks(
        `This page may be out of date. ${late.trouble || "Waiting for a response."}`,
      );
    if (silent) text = silentAgent();
    patch(document.getElementById("trouble"), h("p", text));
    setFreshness({
      outdated: silent || Boolean(late),
      unanswered: silent || asked.some((one) => Date.now() > one.dueAt),
    });
    this.root.classList.toggle("outdated", outdated);
  }

  /** Calls `draw` every second with the latest response of each source, and displays the result. A
   * response that ACLs deny is passed as null. A source is a path, or an object with a `path` or a
   * function that returns one. If that returns none, the response is null too. Its `take` converts
   * each response, and a `paced` source pauses for longer after a large one. Its `extend` gets the
   * response and a function that requests another path, and returns the data for `take`. */
  live(sources, draw) {
    const container = this.root.appendChild(h("div"));
    this.#queries = sources.map((source) => ({
      extend: (data) => data,
      take: (data) => data,
      trueAt: 0,
      currentUntil: Date.now() + OVERDUE_MS,
      dueAt: Date.now() + OVERDUE_MS,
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
    this.#paint();
  }

  /** Requests all data at once, so that the page shows the result of a write. */
  async refresh() {
    await Promise.all(this.#queries.map((query) => this.#poll(query)));
    this.redraw();
  }

  redraw() {
    if (!this.closed) this.#paint();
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

  /** The words in the search field, in lower case. */
  get words() {
    return (this.query.get("q") ?? "").toLowerCase().split(" ").filter(Boolean);
  }

  /** Draws the items that have all search words among their `wordsOf`, which may be nested arrays.
   * It draws `rows` of them at first, with a "Show more" button if there are more. */
  found(items, wordsOf, draw, rows = ROWS) {
    const { words } = this;
    const matches = (item) => {
      const text = [wordsOf(item)].flat(Infinity).join(" ").toLowerCase();
      return words.every((word) => text.includes(word));
    };
    const all = (words.length ? items?.filter(matches) : items) ?? [];
    const limit = rows + this.#moreRows;
    const onclick = () => {
      this.#moreRows += ROWS;
      this.#paint();
    };
    if (items?.length && !all.length) return h("p", h("small", "Nothing here matches the search."));
    return [
      draw(all.slice(0, limit)),
      all.length > limit &&
        h(
          "p",
          h("button", { onclick }, "Show more"),
          ` ${limit} of ${all.length.toLocaleString("en")}`,
        ),
    ];
  }
}
