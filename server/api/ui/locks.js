// The Locks pages: a timeline ("band") for every lock that was lost or released, and the full
// history of a single lock.

import { escapePath, now } from "./api.js";
import {
  addressWith,
  card,
  clock,
  concealed,
  groupBy,
  h,
  holderOf,
  href,
  link,
  missing,
  once,
  state,
  table,
  textOf,
  withLinks,
} from "./parts.js";

// Red is reserved for periods without a holder.
const COLOURS = ["#1f66c1", "#0b7a62", "#8447b8", "#a85a00", "#4d6a16", "#b03a78", "#46607a"];
const RANGES = { "15m": 0.25, "1h": 1, "6h": 6, "24h": 24, "168h": 168, "720h": 720 };
const BAND_PARTS = 200; // A band shows at most this many of the latest spans and markers.
// These kinds of journal entry get no marker.
const UNMARKED = /^(lock-acquired|lock-refused|commits-unblocked|problem-|(former-)?primary-)/;

/** The API paths that list the locked keys and the sessions. */
export const HELD = ["internal/ui/locks", "session/list"];

const rangeOf = (view, otherwise) =>
  Object.hasOwn(RANGES, view.query.get("since")) ? view.query.get("since") : otherwise;

function rangeChoice(range) {
  const onchange = (event) => (location.hash = addressWith({ since: event.target.value }));
  return h(
    "select",
    { "aria-label": "Time range", onchange },
    Object.entries(RANGES).map(([value, hours]) =>
      h(
        "option",
        { value, selected: value === range },
        "Last " + (hours > 24 ? `${hours / 24} days` : value),
      ),
    ),
  );
}

/** Returns the start time of the lock timelines. The timelines start shortly before the first
 * change in the range, so that a short history fills the width. */
function startOf(range, times) {
  const start = now() - RANGES[range] * 3600000;
  const first = times.reduce((least, time) => Math.min(least, Date.parse(time)), now());
  return times.length ? Math.max(start, first - (now() - first) / 20 - 1000) : start;
}

/** Draws a lock's timeline. `spans` has the format of /v1/operator/explain. `marks` holds journal
 * entries, each with an added Summary. */
function band(key, spans, marks, start, range) {
  const end = now();
  const percent = (time) =>
    Math.min(100, Math.max(0, (100 * (Date.parse(time) - start)) / (end - start)));
  const holders = [...new Set(spans.map((span) => span.Holder).filter(Boolean))];
  return [
    h(
      "div.band",
      spans
        .map((span, at) => {
          const right = span.Current ? 100 : percent(span.To ?? span.From);
          const left = span.From ? percent(span.From) : at ? right : 0;
          const style = {
            left: left + "%",
            width: right - left + "%",
            background: COLOURS[holders.indexOf(span.Holder) % COLOURS.length] ?? "",
          };
          return h(
            span.Holder ? "span" : "span.gap",
            { style, title: span.Holder ?? "no holder" },
            span.Holder,
          );
        })
        .slice(-BAND_PARTS),
      marks.slice(-BAND_PARTS).map((mark) =>
        h(
          mark.Kind === "lock-lost" ? "a.lost" : "a",
          {
            href: href("locks", key, { at: mark.ID, since: range }),
            style: { left: percent(mark.Time) + "%" },
            title: mark.Summary,
            "aria-label": mark.Summary,
          },
          mark.Kind === "lock-lost" ? "▼" : mark.Key ? "▽" : "◇",
        ),
      ),
    ),
    h(
      "div.axis",
      [0, 1, 2].map((half) => clock(start + (half * (end - start)) / 2)),
    ),
  ];
}

const legend = () =>
  h(
    "p.legend",
    h("span", h("i.held"), " a holder, each in its own color"),
    h("span", h("i.gap"), " no holder"),
    h("span", h("b.lost", "▼"), " lock lost"),
    h("span", "▽ released, or another event of the key"),
    h("span", "◇ event of a host or of the servers"),
  );

/** Returns the strings and numbers in a member's value. Its owner can store any JSON there, and
 * other types may fail to convert to text. */
function memberData(entry) {
  try {
    return Object.fromEntries(
      Object.entries(JSON.parse(textOf(entry))).filter(([, value]) =>
        ["string", "number"].includes(typeof value),
      ),
    );
  } catch {
    return {};
  }
}

/** Maps a Patroni member key (CLUSTER/members/NAME) to its leader key (CLUSTER/leader). Other keys
 * are returned unchanged. */
const leaderKeyOf = (key) => key.replace(/\/members\/[^/]+$/, "/leader");

/** Lists what the members report. Their health is on the cluster's page, so none is green. */
function members(key, held = []) {
  const rows = held
    .filter((entry) => entry.Key !== key && leaderKeyOf(entry.Key) === key)
    .map((entry) => {
      const { role = "?", state: condition = "?", timeline } = memberData(entry);
      return [
        link("keys", entry.Key, entry.Key.split("/").pop()),
        String(role),
        [String(condition), timeline && h("small", ` TL ${timeline}`)],
      ];
    });
  return rows.length > 0 && h("aside", table(["PostgreSQL", "Role", "State"], rows));
}

const heldBy = (span) =>
  h(
    "p",
    span?.Current && span.Holder
      ? [
          state("passing", "Held"),
          " by ",
          link("sessions", span.Session, span.Holder),
          span.Node && [" on ", link("nodes", span.Node)],
        ]
      : state("warning", "Not held"),
  );

/** Converts the journal entries of one key into spans (periods in which the lock holder did not
 * change). `session` is the current holder, if there is one. */
function spansOf(entries, session) {
  const present = {
    Kind: session ? "lock-released" : "lock-acquired",
    Session: session?.ID,
    SessionName: session && holderOf(session),
    Node: session?.Node,
  };
  return [...entries, present]
    .map((next, at) => ({
      ...next,
      From: entries[at - 1]?.Time,
      To: next.Time,
      Current: next === present,
      Holder: next.Kind === "lock-acquired" ? null : (next.SessionName ?? next.Session),
    }))
    .filter((span) => span.Holder || span.From);
}

/** Draws a lock with its timeline. `ends` are the journal entries of its losses and releases. */
function lockCard({ key, spans, ends }, held, start, range) {
  const marks = ends.map((entry) => ({
    ...entry,
    Summary:
      `${entry.SessionName ?? entry.Node}: ` + (entry.Cause?.replace("-", " ") ?? "released"),
  }));
  return h(
    "section.lock",
    h(
      "div",
      h("h2", link("locks", key)),
      heldBy(spans.at(-1)),
      band(key, spans, marks, start, range),
    ),
    members(key, held),
  );
}

const steadyCard = (steady) =>
  card(
    "Locks without a recorded loss or release in this period",
    table(
      ["Lock", "Holder"],
      steady.map(({ key, spans }) => [link("locks", key), heldBy(spans.at(-1))]),
    ),
  );

export function locks(view) {
  const range = rangeOf(view, "24h");
  let seen = [];
  const journal = {
    path: () => `operator/journal?kind=lock-&since=${range}&after=${seen.at(-1)?.ID ?? 0}`,
    take(entries) {
      seen = seen.concat(entries ?? []).slice(-50000);
      return groupBy(
        seen.filter((entry) => entry.Kind !== "lock-refused"),
        (entry) => entry.Key,
      );
    },
  };
  view.search(rangeChoice(range));
  view.live([journal, ...HELD], (changes, held, sessions) => {
    const byID = new Map((sessions ?? []).map((session) => [session.ID, session]));
    const holders = new Map(
      (held ?? []).map((entry) => [entry.Key, byID.get(entry.Session) ?? { ID: entry.Session }]),
    );
    const clusters = groupBy(held ?? [], (entry) => leaderKeyOf(entry.Key));
    const all = new Set([...changes.keys(), ...holders.keys()]);
    const latest = ({ ends }) => ends.at(-1)?.ID ?? 0;
    const listed = [...all]
      .filter((key) => leaderKeyOf(key) === key || !all.has(leaderKeyOf(key)))
      .map((key) => {
        const entries = changes.get(key) ?? [];
        const spans = spansOf(entries, holders.get(key));
        const ends = entries.filter((entry) => entry.Kind !== "lock-acquired");
        const changedHands = spans.some(({ Holder }) => Holder && Holder !== spans.at(-1).Holder);
        return { key, spans, ends, changedHands };
      })
      .sort(
        (a, b) =>
          b.changedHands - a.changedHands ||
          latest(b) - latest(a) ||
          a.key.localeCompare(b.key, "en", { numeric: true }),
      );
    const start = startOf(
      range,
      seen.slice(0, 1).map((entry) => entry.Time),
    );
    return view.found(
      listed,
      (one) => [
        one.key,
        one.spans.map((span) => [span.Holder, span.Node]),
        clusters.get(one.key)?.map((entry) => [entry.Key, entry.Key !== one.key && textOf(entry)]),
      ],
      (shown) => {
        const steady = shown.filter((one) => !one.ends.length);
        return [
          steady.length < shown.length && legend(),
          shown
            .filter((one) => one.ends.length)
            .map((one) => lockCard(one, clusters.get(one.key), start, range)),
          steady.length > 0 && steadyCard(steady),
          !shown.length && card(null, table([], [])),
        ];
      },
    );
  });
}

const incident = ({ Time, Summary, Reason, Steps = [] }) =>
  h(
    "div.event",
    clock(Time),
    h(
      "div",
      h("p", h("strong", Summary)),
      Reason && h("p", "Cause: ", Reason),
      h(
        "ul",
        Steps.map((step) => h("li", `+${step.Seconds.toFixed(0)} s: ${step.Text}`)),
      ),
    ),
  );

/** Draws the events of an explanation, newest first. */
export function story(view, response) {
  if (response === undefined) return once([response]);
  const draw = (event) =>
    h(
      ["lock-lost", "former-primary-silent"].includes(event.Entry.Kind)
        ? "article.event.lost"
        : "article.event",
      { "aria-current": String(event.Entry.ID) === view.query.get("at") },
      h("a", { href: addressWith({ at: event.Entry.ID }) }, clock(event.Time)),
      h(
        "div",
        h("p", event.Advice ? h("strong", event.Summary) : event.Summary),
        event.Evidence.length > 0 &&
          h(
            "ul",
            event.Evidence.map((line) => h("li", line)),
          ),
        event.Advice && h("p", h("em", "To do: "), withLinks(event.Advice)),
      ),
    );
  const events = response?.Events ?? [];
  const incidents = events.flatMap((event) => event.Incident ?? []);
  const chosen = events.find((event) => String(event.Entry.ID) === view.query.get("at"));
  return [
    chosen && card("Selected event", draw(chosen)),
    incidents.length > 0 && card("Incidents", incidents.map(incident).reverse()),
    card(
      "History",
      events.length ? events.map(draw).reverse() : response ? table([], []) : concealed(),
      response?.Truncated && h("p", "See /v1/operator/journal for earlier events."),
    ),
  ];
}

export function lock(view) {
  const key = view.name;
  const range = rangeOf(view, "720h");
  view.root.append(h("div.tools", rangeChoice(range)));
  view.liveParts(
    [`operator/explain/key/${escapePath(key)}?since=${range}`, HELD[0]],
    (response, held) => {
      const { Spans = [], Events = [] } = response ?? {};
      const marks = Events.filter((event) => !UNMARKED.test(event.Entry.Kind)).map((event) => ({
        ...event.Entry,
        Summary: event.Summary,
      }));
      const seconds = (span) =>
        span.Current && span.From
          ? Math.max(0, now() - Date.parse(span.From)) / 1000
          : span.Seconds;
      // The history omits the sessions that the token may not read.
      const Session = held?.find((entry) => entry.Key === key)?.Session;
      const hidden = Session &&
        !Spans.at(-1)?.Holder && { Current: true, Holder: Session, Session };
      if (!response) return once([response], () => missing("lock"));
      return [
        once([held], () =>
          h(
            "section.lock",
            h(
              "div",
              heldBy(hidden || Spans.at(-1)),
              band(
                key,
                Spans,
                marks,
                startOf(
                  range,
                  Events.map((event) => event.Time),
                ),
                range,
              ),
              legend(),
            ),
            members(key, held ?? []),
          ),
        ),
        story(view, response),
        card(
          "Holders",
          table(
            ["From", "To", "Seconds", "Holder"],
            Spans.map((span) => [
              span.From ? clock(span.From) : "?",
              span.Current ? "now" : span.To ? clock(span.To) : "?",
              seconds(span)?.toFixed(2) ?? "?",
              span.Holder ?? state("critical", "no holder"),
            ]).reverse(),
          ),
        ),
      ];
    },
  );
}
