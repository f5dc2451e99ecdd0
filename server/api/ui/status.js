// The top of the Overview page, which shows the same as `proconsul status`.

import { card, h, link, now, size, state, table } from "./parts.js";

/** The API path of the site's status. */
export const STATUS = "operator/status";

const ROWS = 10; // More clusters would push the problems off the first screen.

function rounded(seconds) {
  const [name, length] = Object.entries({ d: 86400, h: 3600, min: 60 }).find(
    ([, one]) => seconds >= 3 * one,
  ) ?? ["s", 1];
  return `${(seconds / length).toFixed(seconds < 0.95 ? 1 : 0)} ${name}`;
}

const age = (time) => rounded(Math.max(0, now() - Date.parse(time)) / 1000);
const severity = (name, text = name) => state(name === "ok" ? "passing" : name, text);

function replica({ Name, State, LagBytes }) {
  if (State !== "running") return `${Name} ${State}`;
  return LagBytes === undefined ? Name : `${Name} ${size(LagBytes)}`;
}

function lastChange(change) {
  if (!change) return change === null ? "none" : "-";
  if (!change.To) return `no primary for ${age(change.Time)}`;
  const precision = change.AtLeast ? "at least" : "about";
  return `${change.Kind}, ${precision} ${rounded(change.OutageSeconds)} without a primary`;
}

const row = ({ LeaderKey, Name, Severity, Paused, Holder, Since, Members, LastChange }) => [
  link("locks", LeaderKey, Name),
  severity(Severity, Paused && Severity === "ok" ? "paused" : Severity),
  Holder ?? "none",
  Since ? age(Since) : "-",
  Members.filter((member) => member.Name !== Holder)
    .map(replica)
    .join(", ") || "none",
  lastChange(LastChange),
];

/** Returns [severity, description, advice] for each problem of the site. */
export const siteProblems = (site) =>
  site.Problems.map((one) => [
    one.Severity,
    [one, ...(one.Related ?? [])]
      .map((part) => part.Summary)
      .slice(0, 4)
      .join(" "),
    one.Advice,
  ]);

/** Draws the response for STATUS. */
export function statusCard(site) {
  const shown = site.Clusters.slice(0, ROWS);
  const rest = site.ClusterCount - shown.length;
  return card(
    [`Site ${site.Datacenter}: `, severity(site.Status), ". ", site.Summary],
    shown.length > 0 &&
      h(
        "div.clusters",
        table(
          ["Cluster", "Status", "Primary", "Since", "Replicas (lag)", "Last change"],
          shown.map(row),
        ),
      ),
    rest > 0 &&
      h(
        "p",
        `${rest} more are listed below, of which ${Math.min(rest, site.HealthyCount)} are ok.`,
      ),
    h("p", "Servers: ", site.Servers),
  );
}
