// The page of one Patroni cluster: who holds its leader lock, and whom DNS names as primary.

import { escapePath, quoted } from "./api.js";
import { ask, write } from "./changes.js";
import { checksIn, failedNodes } from "./checks.js";
import { story } from "./locks.js";
import { PRIMARY_TAGS, drawNames, namesOf } from "./names.js";
import {
  card,
  causesOf,
  clock,
  concealed,
  dnsName,
  firstOf,
  groupBy,
  h,
  link,
  missing,
  once,
  outdated,
  problem,
  reason,
  state,
  table,
  was,
  withLinks,
} from "./parts.js";

const CLUSTERS = "operator/patroni";
/** The live queries for the Patroni clusters. The worst ones are always current. On a large site,
 * the complete list is refreshed less often. */
export const CLUSTER_SOURCES = [
  `${CLUSTERS}?sort=status&limit=100`,
  { path: CLUSTERS, paced: true },
];
/** Combines the responses of CLUSTER_SOURCES into one list. */
export const mergeClusters = (worst, all) => [
  ...new Map(
    [...(all ?? []), ...(worst ?? [])].map((cluster) => [cluster.LeaderKey, cluster]),
  ).values(),
];

export const nameOf = (cluster) => cluster.LeaderKey.replace(/^service\/|\/leader$/g, "");
const who = (instance) => instance.Member || `${instance.ID} on ${instance.Node}`;
// If a file defines the primary's service, every replica has an omitted instance. That is normal.
const isStandby = (instance) => instance.Declared && instance.Omitted && !instance.StaleClaim;
const troubles = (cluster) => causesOf(cluster.Problems).filter((one) => one.Severity !== "info");
/** Returns the replicas that are down but no warning yet, in the form of problems. */
export const downReplicas = (cluster) =>
  (cluster.DownReplicas ?? []).map((one) => ({ ...one, Severity: "notice" }));

/** Returns the DNS name under which an instance is the primary. */
const nameInDNS = ({ Tags, Service }) =>
  dnsName(
    PRIMARY_TAGS.find((tag) => Tags?.some((own) => own.toLowerCase() === tag)),
    Service,
  );

/** Adds `silent`, the names of the members whose keys may be old. A key and a lock outlast their
 * host until the session expires. */
function withSilence(cluster, checks) {
  const failed = failedNodes(checks);
  const silent = new Set(
    cluster.Members.filter((one) => failed.has(one.Node)).map((one) => one.Name),
  );
  if (["primary-down", "primary-unreachable"].includes(cluster.Prediction?.Commits.Reason))
    silent.add(cluster.Holder);
  // A replica notices only after a timeout that its source has gone.
  const Members = cluster.Members.map((one) =>
    one.Streaming && silent.has(cluster.Holder) ? { ...one, Streaming: undefined } : one,
  );
  return { ...cluster, Members, silent };
}
/** Returns the status for a good fact that depends on the lock's holder. */
const goodUnlessSilent = ({ silent, Holder }) => (silent.has(Holder) ? "unknown" : "passing");

/** Draws the severity of the site or of a cluster. Servers before 1.2 give none for a cluster. */
export function severity(name = "unknown", text = name) {
  if (outdated) return state("unknown");
  return state(name === "ok" ? "passing" : name, text);
}

/** Says why the instance is omitted from the primary's name, or why it is kept in DNS. Returns
 * false if neither applies. */
export const ruling = (cluster, instance) =>
  instance.StaleClaim
    ? cluster.Holder
      ? `Omitted from the primary's name, because ${cluster.Holder} holds ${cluster.LeaderKey}.`
      : `Omitted from the primary's name until it holds ${cluster.LeaderKey}.`
    : instance.Kept &&
      "Kept in DNS although its node is marked as failed, " +
        "because it still renews its session.";

/** Returns the problems of the clusters, beginning with the former primaries. */
export const problemsOf = (clusters) =>
  clusters
    .flatMap(troubles)
    .sort((a, b) => (b.Status === "former-primary") - (a.Status === "former-primary"));

function dismissal(cluster, question, which) {
  const path = `${CLUSTERS}/dismiss?${new URLSearchParams({ key: cluster.LeaderKey, ...which })}`;
  async function onclick() {
    if (!(await ask(question, "Dismiss"))) return;
    const texts = { failed: "Nothing was dismissed.", conflict: "The warning no longer applies." };
    const outcome = await write(path, undefined, texts);
    if (outcome.state !== "done") alert(outcome.text);
  }
  // The attribute makes two buttons differ, so that redrawing replaces the handler of a reused
  // element.
  return h("button", { "data-path": path, onclick }, "Dismiss");
}

function formerPrimary(cluster, { Name, Address, Since, Reporting }) {
  return h(
    "p",
    h("strong.critical", `${Name} may still accept writes.`),
    Address && ` Its PostgreSQL is at ${Address}.`,
    Reporting
      ? " It reports that it is a primary, but does not hold the lock."
      : [
          Since && [" It was replaced at ", clock(Since), "."],
          " ",
          dismissal(
            cluster,
            `Is PostgreSQL on ${Name} stopped or read-only? ` +
              "Dismiss the warning only if you have checked.",
            { member: Name },
          ),
        ],
  );
}

function dnsState(cluster, instance) {
  const wrong = instance.Foreign || (instance.Member && instance.Member !== cluster.Holder);
  const role = instance.Tags?.includes("standby-leader") ? "standby leader" : "primary";
  if (instance.Primary) return state(wrong ? "critical" : goodUnlessSilent(cluster), role);
  // The server lists only the checks that keep the instance out of DNS.
  if (instance.Checks.length) return state("critical", "fails a check");
  if (instance.StaleClaim) return state("warning", "omitted");
  if (instance.Lagging) return state("warning", "omitted for readers");
  return "in DNS"; // It is not green, because DNS can name a replica that does not stream.
}

function dnsOf(cluster, instance) {
  const note = instance.Foreign
    ? "Belongs to another cluster."
    : ruling(cluster, instance) || (instance.Tied === false && "Not tied to the lock.");
  return h(
    "div",
    dnsState(cluster, instance),
    " ",
    h("small", [instance.Service, ...(instance.Tags ?? [])].join(" · ")),
    note && h("div", note),
    instance.Checks.map((check) => h("div", h("code", `${check.CheckID}: ${reason(check)}`))),
  );
}

// Maps a replica's Streaming to a status and a text.
const STREAMING = new Map([
  [true, ["passing", "yes"]],
  [false, ["warning", "no"]],
  [undefined, ["unknown"]],
]);

/** Returns the cells with a member's report, its timeline, whether it streams, and its lag. */
function reportCells(
  { Role, State, Down, Timeline = "unknown", Streaming, Lag = "unknown" },
  holds,
  former,
  silent,
) {
  const report = `${Role || "?"}, ${State || "?"}`;
  if (silent && !former && !Down && State === "running")
    return [
      [state("warning", "not responding"), h("div", was(report))],
      Timeline,
      !holds && state("unknown"),
      !holds && "unknown",
    ];
  const streaming = STREAMING.get(Streaming);
  let status = holds ? "passing" : streaming[0];
  if (!["running", "streaming"].includes(State)) status = "warning";
  if (Down) status = "warning";
  if (former) status = "critical";
  return [
    state(status, report + (Down ? " (down)" : "")),
    Timeline,
    !holds && state(...streaming),
    !holds && (Down && Lag !== "unknown" ? was(Lag) : Lag),
  ];
}

function memberRows(
  { Holder, Members, Instances, FormerPrimaries, LostMembers = [], silent },
  dns,
  hidden,
) {
  const instances = groupBy(
    Instances.filter((one) => !isStandby(one)),
    who,
  );
  const members = new Map(Members.map((member) => [member.Name, member]));
  const formers = new Map(FormerPrimaries.map((former) => [former.Name, former]));
  const lost = new Set(LostMembers.map((member) => member.Name));
  const fails = (name) =>
    Boolean(
      !members.has(name) ||
      silent.has(name) ||
      members.get(name).Down ||
      members.get(name).Streaming === false ||
      instances.get(name)?.some((one) => one.Checks.length),
    );
  const order = (a, b) =>
    formers.has(b) - formers.has(a) ||
    fails(b) - fails(a) ||
    (b === Holder) - (a === Holder) ||
    a.localeCompare(b);
  return [...new Set([...formers.keys(), ...members.keys(), ...lost, ...instances.keys()])]
    .sort(order)
    .map((name) => {
      const member = members.get(name);
      const own = instances.get(name) ?? [];
      const node = member?.Node ?? own[0]?.Node ?? formers.get(name)?.Node;
      const absence =
        formers.has(name) || lost.has(name) || own[0]?.Member
          ? state("critical", "not reporting")
          : state("warning", "not a member");
      const report = member
        ? reportCells(member, name === Holder, formers.has(name), silent.has(name))
        : [absence, "", "", ""];
      const where = node ? link("nodes", node) : member && concealed();
      return [name, where, ...report, hidden && !own.length ? concealed() : own.map(dns)];
    });
}

function fence({ State, Description, Needed }, good) {
  const level = State === "fenced" ? good : Needed ? "warning" : "unknown";
  return [state(level, State), " ", Description];
}

function earlyFailover({ State, DelayMillis, Description }, good) {
  if (State === "off") return h("small", "off");
  return [
    State === "armed"
      ? state(good, `armed, ${DelayMillis / 1000} s`)
      : state("warning", "not armed"),
    " ",
    Description,
  ];
}

const QUESTIONS = {
  Commits: "Commits",
  FailsOver: "Would fail over",
  LosesCommits: "Would lose commits",
};
const prediction = (answers = {}) =>
  Object.entries(answers).map(([question, { Answer, Summary, Advice }]) => [
    h("dt", QUESTIONS[question]),
    h(
      "dd",
      outdated ? state("unknown") : [h("strong", Answer), `. ${Summary} `, withLinks(Advice)],
    ),
  ]);

function clusterCard(cluster, names) {
  const {
    LeaderKey,
    Holder,
    HolderNode,
    Paused,
    SynchronousMode,
    Fence,
    EarlyFailover,
    Members,
    Instances,
    FormerPrimaries,
    Problems,
  } = cluster;
  const has = (...statuses) => Problems.some((one) => statuses.includes(one.Status));
  const named = Instances.filter((instance) => instance.Primary);
  const synchronous = Members.filter((member) => member.Synchronous)
    .map((member) => member.Name)
    .join(", ");
  const hidden = Problems.some((one) => one.Reason === "hidden");
  const rows = memberRows(cluster, (instance) => dnsOf(cluster, instance), hidden);
  const good = goodUnlessSilent(cluster);
  return card(
    [`Patroni cluster ${nameOf(cluster)}: `, severity(cluster.Severity)],
    [...causesOf(Problems), ...downReplicas(cluster)].map(problem),
    firstOf(FormerPrimaries, 10, (former) => formerPrimary(cluster, former)),
    Problems.some((one) => one.Reason === "no-replica") &&
      h(
        "p",
        h("strong.warning", "No replica has a member key."),
        " ",
        dismissal(cluster, "Is this cluster meant to have only one member?", { "no-replica": "" }),
      ),
    has("shared-system-id") &&
      h(
        "p",
        h("strong.warning", "Another cluster has the same system identifier."),
        " ",
        dismissal(
          cluster,
          `Is ${nameOf(cluster)} an intended copy of the other cluster? Dismiss the warning only ` +
            "on the copy, and only if no application takes the two for one database.",
          { clone: "" },
        ),
      ),
    h(
      "dl",
      h("dt", "Lock holder"),
      h(
        "dd",
        Holder === undefined
          ? state("critical", "nobody")
          : [state(good, Holder), HolderNode && [" on ", link("nodes", HolderNode)]],
      ),
      h("dt", "Primary in DNS"),
      h(
        "dd",
        named.map((one) =>
          h(
            "div",
            state(has("no-primary", "wrong-name", "shared-name") ? "warning" : good, who(one)),
            ` at ${one.Address} port ${one.Port}, as `,
            link("services", one.Service, nameInDNS(one)),
          ),
        ),
        hidden
          ? h("small", "This token may not read all instances.")
          : !named.length &&
              (Instances.length || has("not-in-dns")
                ? state("critical", "nobody")
                : h("small", "Unknown. No service is tied to this cluster.")),
      ),
      h("dt", "Names in DNS"),
      h("dd", drawNames(names, LeaderKey, true)),
      prediction(cluster.Prediction),
      Paused && [
        h("dt", "Failover"),
        h(
          "dd",
          state("warning", "paused"),
          " Patroni does not fail over until you run patronictl resume.",
        ),
      ],
      SynchronousMode && [
        h("dt", "Sync standby"),
        h(
          "dd",
          synchronous
            ? state(cluster.silent.size ? "unknown" : "passing", synchronous)
            : hidden
              ? concealed("none, or hidden from this token")
              : state("warning", "none"),
        ),
      ],
      cluster.LaggingReplicas?.length > 0 && [
        h("dt", "Readers"),
        h(
          "dd",
          cluster.LaggingReplicas.map(({ Level, Summary }) =>
            h("div", state("warning", Level), " ", Summary),
          ),
        ),
      ],
      Fence && [h("dt", "Fence"), h("dd", fence(Fence, good))],
      EarlyFailover && [h("dt", "Early failover"), h("dd", earlyFailover(EarlyFailover, good))],
    ),
    rows.length > 0 &&
      table(["Member", "Node", "Patroni reports", "Timeline", "Streaming", "Lag", "DNS"], rows),
    h("p", link("locks", LeaderKey, "History of the lock")),
  );
}

export function clusterPage(view) {
  const filter = new URLSearchParams({ filter: `LeaderKey == ${quoted(view.name)}` });
  view.liveParts(
    [
      `${CLUSTERS}?${filter}`,
      checksIn("critical"),
      namesOf(() => [view.name]),
      `operator/explain/key/${escapePath(view.name)}`,
    ],
    (found, checks, names, response) => [
      once([found, checks], () =>
        found?.length ? clusterCard(withSilence(found[0], checks), names) : missing("cluster"),
      ),
      story(view, response),
    ],
  );
}
