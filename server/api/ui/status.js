// The parts of the Overview page that show the same as `proconsul status`.

import { wordsOf } from "./checks.js";
import { drawNames } from "./names.js";
import { card, dnsName, h, link, outdated, state, table, unanswered } from "./parts.js";
import { nameOf, severity } from "./patroni.js";

const STATUSES = ["critical", "warning", "unknown", "paused", "standby", "ok"];
const newestFirst = (time) => -(Date.parse(time) || 0);
const dnsNames = ({ Instances }) =>
  Instances.flatMap(({ Tags, Service }) =>
    ["", ...(Tags ?? [])].map((tag) => dnsName(tag, Service)),
  );
// Maps each column to the value by which it sorts a cluster.
const COLUMNS = new Map(
  Object.entries({
    Cluster: nameOf,
    Status: ({ Row, DownReplicas }) => STATUSES.indexOf(Row.Status) - (DownReplicas ? 0.5 : 0),
    Primary: ({ Row }) => Row.Primary,
    Since: ({ Since }) => newestFirst(Since),
    "Replicas (lag)": ({ Members }) => -Math.max(0, ...Members.map((one) => one.LagBytes ?? 0)),
    "Last change": ({ LastOutage, LastChange }) => newestFirst((LastOutage ?? LastChange)?.Time),
    "DNS names": (cluster) => dnsNames(cluster).join(),
  }),
);
const collator = new Intl.Collator("en", { numeric: true });

/** Completes a cluster that the status does not list. The status has only the 50 worst, and needs
 * operator:read. */
function withRow(cluster) {
  const { Severity = "unknown" } = cluster;
  const Row = {
    Status: Severity === "ok" && cluster.Paused ? "paused" : Severity,
    Primary: cluster.Holder ?? "none",
    Since: "-",
    Replicas: cluster.Members.filter((one) => one.Name !== cluster.Holder).map(
      ({ Name, State, Down, Lag = "unknown" }) =>
        `${Name} ${State !== "running" ? State : Down ? "not responding" : Lag}`,
    ),
    LastChange: "-",
  };
  return { ...cluster, Severity, Row };
}

function row(cluster, names) {
  const { LeaderKey, Severity, Row } = cluster;
  return [
    link("clusters", LeaderKey, nameOf(cluster)),
    severity(Severity, Row.Status),
    Row.Primary,
    Row.Since,
    cluster.DownReplicas ? state("warning", Row.Replicas.join(", ")) : Row.Replicas.join(", "),
    Row.LastChange,
    drawNames(names, LeaderKey),
  ];
}

function searchWords(cluster) {
  const { LeaderKey, Status, Row, Members, Instances, FormerPrimaries } = cluster;
  return [
    [LeaderKey, Status, Row.Status, Row.Replicas, dnsNames(cluster)],
    [...Members, ...FormerPrimaries, ...Instances].map((one) => [
      [one.Name, one.Node, one.Service, one.ID, one.Address],
      one.Checks?.map(wordsOf),
    ]),
  ];
}

/** Returns the sorted column, and -1 if its order is reversed or else 1. */
function orderOf(view) {
  const [, minus, column] = (view.query.get("sort") ?? "").match(/^(-?)(.*)/);
  return [COLUMNS.has(column) ? column : "Status", minus ? -1 : 1];
}

function heading(view, name) {
  const [column, sign] = orderOf(view);
  const onclick = () => {
    const [sorted, direction] = orderOf(view);
    view.remember("sort", sorted === name && direction > 0 ? "-" + name : name);
  };
  const order = sign > 0 ? "ascending" : "descending";
  return h(
    "th",
    { scope: "col", "aria-sort": name === column && order },
    h("button", { onclick }, name),
  );
}

/** Draws all clusters as one table, by default with the problems first. `site` may be null. Sets
 * `view.shownClusters` to the leader keys whose `names` it needs. */
export function clusterTable(view, site, clusters, names) {
  const listed = site?.Clusters ?? [];
  const keys = new Set(listed.map((cluster) => cluster.LeaderKey));
  const all = [...listed, ...clusters.filter((one) => !keys.has(one.LeaderKey)).map(withRow)];
  const [column, sign] = orderOf(view);
  const valueOf = COLUMNS.get(column);
  const compare = (a, b) => (typeof a === "string" ? collator.compare(a, b) : a - b);
  all.sort((a, b) => sign * compare(valueOf(a), valueOf(b)));
  return (
    all.length > 0 &&
    h(
      "section.clusters",
      h("h2", outdated ? "Patroni clusters, as last known" : "Patroni clusters"),
      view.found(all, searchWords, (shown) => {
        view.shownClusters = shown.map((cluster) => cluster.LeaderKey);
        const rows = shown.map((cluster) => row(cluster, names));
        return table([...COLUMNS.keys()], rows, (name) => heading(view, name));
      }),
    )
  );
}

/** Draws the role of a server from /v1/operator/vitals. */
export function serverRole({ Heard, Leader, Voter }) {
  if (!Heard) return state("critical", "unreachable");
  if (Leader) return state("passing", "leader");
  return state("passing", Voter ? "follower" : "non-voter");
}

/** Returns true if the response for STATUS describes the present. A server without a leader says
 * so itself, and then claims only what it knows. */
export const isPresent = (site) => !unanswered && (!outdated || site.Current === false);

/** Draws the response for STATUS, and the servers. */
export const statusCard = (site, servers) =>
  card(
    [
      `Site ${site.Datacenter}: `,
      outdated && isPresent(site) ? state(site.Status) : severity(site.Status),
      ". ",
      isPresent(site) && site.Summary,
    ],
    h("p", "Servers: ", isPresent(site) ? site.Servers : "unknown."),
    h(
      "p.servers",
      servers.map((one) => h("span", link("nodes", one.Name), " ", serverRole(one))),
    ),
  );
