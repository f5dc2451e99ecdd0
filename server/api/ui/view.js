// The live queries of a page, and the banner that says what is wrong with them.

import { OVERDUE_MS, agent, callApi, currentToken, sleep } from "./api.js";
import { keepingFocus } from "./focus.js";
import { STATUS, failureCard, outageCard } from "./outage.js";
import {
  addressWith,
  clock,
  duration,
  h,
  manualLink,
  once,
  outdated,
  patch,
  restricted,
  setFreshness,
  unanswered,
  withLinks,
} from "./parts.js";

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

/** Says that the page is incomplete. A token with few permissions is no fault, so this is no alarm.
 * `path` is that of a denied request, if there is one. */
const hiddenNote = (path) =>
  h(
    "p.restricted",
    `Some data on this page is hidden ${currentToken() ? "from this token" : "without a token"}. `,
    h(
      "small",
      path && `Reading /v1/${path.split("?")[0]} is not permitted. `,
      currentToken() ? "To see all, use a token" : "Enter a token",
      " with read permission, such as monitoring.token from the site directory.",
    ),
  );

/** The state and live queries of one page. A view lasts until the user navigates to another
 * page. */
export class View {
  // Each live query has its latest `data` and `trouble`. The data was true at `trueAt`, and counts
  // as current until `currentUntil`. The next response is due at `dueAt`.
  #queries = [];
  #status; // the query for the site's status, which most pages need only while they are outdated
  #requests = new AbortController();
  #moreRows = 0;
  #timer;
  #draw = () => {};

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
    const known = this.#queries.filter((one) => !one.denied && one.trueAt);
    const oldest = Math.min(...known.map((one) => one.trueAt));
    if (!known.length) return "No current data has arrived.";
    return `The last data is ${duration(Date.now() - oldest)} old.`;
  }

  /** Requests a query's data once, and returns the pause before the next request. */
  async #poll(query) {
    const path = typeof query.path === "function" ? query.path() : query.path;
    const { signal } = this.#requests;
    const begun = Date.now();
    const turn = ++query.begun;
    const responses = [];
    const get = async (one) => {
      // Use stale reads, because the web UI is needed most when there is no leader.
      const stale = `${one}${one.includes("?") ? "&" : "?"}stale`;
      const response = await callApi(stale, { signal, ...query.options?.() });
      responses.push(response);
      return response.data;
    };
    try {
      const data = path ? await query.extend(await get(path), get) : null;
      if (turn < query.taken) return PAUSE_MS; // A later request has overtaken this one.
      query.taken = turn;
      const bytes = responses.reduce((sum, one) => sum + one.bytes, 0);
      const ageMs = Math.max(0, ...responses.map((one) => one.ageMs));
      const leaderless = responses.some((one) => one.leaderless);
      const cost = Math.min(PAUSE_MS_MAX, Math.max(5 * (Date.now() - begun), bytes / BYTES_PER_MS));
      const pause = Math.max(PAUSE_MS, cost, query.paced ? bytes / PACED_BYTES_PER_MS : 0);
      const current = !leaderless && ageMs < OVERDUE_MS && data?.Current !== false;
      query.data = query.take(data);
      query.denied = query.forbidden = query.failure = false;
      query.filtered = responses.some((one) => one.filtered);
      query.trouble = !current && NO_LEADER;
      query.dueAt = begun + pause + OVERDUE_MS;
      query.currentUntil = current ? query.dueAt : 0;
      // A server that has not had a leader since its start does not know the age of its data.
      if (path && (current || ageMs > 0)) query.trueAt = begun - ageMs;
      return pause;
    } catch (error) {
      // An `optional` query may also be unknown to servers of an earlier release.
      const dispensable = query.optional && (error.forbidden || error.status === 501);
      query.denied = dispensable || [301, 403].includes(error.status);
      query.forbidden = !dispensable && error.forbidden && path;
      query.currentUntil = query.dueAt = 0;
      query.filtered &&= !query.denied;
      query.trouble =
        !dispensable && !error.forbidden && error.message + (query.denied ? "" : " Retrying.");
      if (query.denied) query.data = query.take(null);
      if (!this.closed) query.failure = await query.diagnose?.(error).catch(() => false);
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
    let text = this.#queries.find((one) => one.denied && one.trouble)?.trouble;
    if (late)
      text = withLinks(
        `This page may be out of date. ${late.trouble || "Waiting for a response."}`,
      );
    if (silent) text = silentAgent();
    patch(document.getElementById("trouble"), h("p", text));
    setFreshness({
      outdated: silent || Boolean(late),
      unanswered: silent || Date.now() > this.#status?.dueAt,
      restricted: this.#queries.some((one) => one.forbidden || one.filtered),
    });
    this.root.classList.toggle("outdated", outdated);
  }

  #paint() {
    keepingFocus(() => {
      this.#checkAge();
      this.#draw();
    });
  }

  /** Draws what stands above the page's own parts: why its data is old or incomplete. */
  #caveats() {
    const { failure, data: site } = this.#status;
    const own = this.#queries.includes(this.#status);
    return h(
      "div",
      h("p.age", outdated && [h("strong", "The present state is unknown. "), this.#age()]),
      failure && !agent.silentSince && failureCard(failure),
      !own && outdated && !unanswered && site?.Current === false && outageCard(site),
      restricted && hiddenNote(this.#queries.find((one) => one.forbidden)?.forbidden),
    );
  }

  /** Calls `draw` every second with the latest response of each source, and displays the result. A
   * response is undefined until it arrives, and null if ACLs deny it. A source is a path, or an
   * object with a `path` or a function that returns one. If that returns none, the response is null
   * too. Its `take` converts each response, and a `paced` source pauses for longer after a large
   * one. Its `extend` gets the response and a function that requests another path, and returns the
   * data for `take`. Its `options` returns those for callApi. The page is complete without an
   * `optional` source. */
  liveParts(sources, draw) {
    const container = this.root.appendChild(h("div"));
    const queryOf = (source) => ({
      extend: (data) => data,
      take: (data) => data,
      begun: 0,
      trueAt: 0,
      currentUntil: Date.now() + OVERDUE_MS,
      dueAt: Date.now() + OVERDUE_MS,
      ...(source.path ? source : { path: source }),
    });
    const inTrouble = () => outdated || this.#queries.some((one) => one.trouble);
    this.#queries = sources.map(queryOf);
    this.#status =
      this.#queries[sources.indexOf(STATUS)] ??
      queryOf({ ...STATUS, path: () => inTrouble() && STATUS.path });
    this.#draw = () => {
      container.ariaBusy = this.#queries.some((one) => one.data === undefined && !one.trouble);
      patch(container, h("div", this.#caveats(), draw(...this.#queries.map((one) => one.data))));
    };
    this.#paint();
    new Set([...this.#queries, this.#status]).forEach((query) => this.#follow(query));
  }

  /** Like liveParts, for a page of one part, which needs all responses. */
  live(sources, draw) {
    this.liveParts(sources, (...responses) => once(responses, () => draw(...responses)));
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
    history.replaceState(null, "", addressWith({ [name]: value }));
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
