// The top of the Overview page, which shows the same as `proconsul status`.

import { card, h, link, state, table } from "./parts.js";

/** The API path of the site's status. */
export const STATUS = "operator/status";

const ROWS = 10; // More clusters would push the problems off the first screen.

const severity = (name, text = name) => state(name === "ok" ? "passing" : name, text);

function row({ LeaderKey, Name, Severity, Row }) {
  return [
    link("locks", LeaderKey, Name),
    severity(Severity, Row.Status),
    Row.Primary,
    Row.Since,
    Row.Replicas.join(", "),
    Row.LastChange,
  ];
}

/** Returns [severity, description, advice] for each problem of the site. */
export const siteProblems = (site) =>
  site.Problems.map((one) => [one.Severity, one.Text, one.Advice]);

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
