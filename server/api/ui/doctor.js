// The second card of the Overview page: the findings of `proconsul doctor`.
// A run asks every host, so the page does not poll it. It polls only the findings that a server
// has without asking anyone.

import { callApi, card, clock, count, h } from "./parts.js";

const SHOWN = 20; // findings that the card lists
const DOCTOR_MINUTES = 10; // All open pages together cause one run per server in this time.
const SEVERITIES = ["critical", "warning", "info"];
// The page follows the status of the Patroni clusters and the critical checks anyway, so it
// replaces these older findings of the run.
const isFollowed = ({ Source, Code }) =>
  Source !== "audit" || Code === "check-critical" || Code === "patroni-paused";

// The token, the last result or error, and when the next run is due; kept when the user visits
// other pages.
let latest = {};

/** Gets a result that is younger than `maxAge`. */
async function run(view, maxAge) {
  const own = Object.assign(latest, { running: true });
  try {
    const { data } = await callApi(`operator/doctor?stale&max_age=${maxAge}`);
    Object.assign(own, { result: data, error: null, dueMs: Date.now() + DOCTOR_MINUTES * 60000 });
  } catch (error) {
    Object.assign(own, { error: error.message, dueMs: Date.now() + 60000 });
  }
  own.running = false;
  view.redraw();
}

function footer(view) {
  const { Time, Hosts, Clusters } = latest.result ?? {};
  const onclick = () => {
    run(view, "0s");
    view.redraw();
  };
  return h(
    "p",
    latest.error && h("strong.warning", `The audit failed: ${latest.error} `),
    Time &&
      h(
        "small",
        `${count(Hosts, "host")} and ${count(Clusters, "Patroni cluster")} were audited at `,
        clock(Time),
        ". ",
      ),
    latest.running ? h("small", "Auditing the hosts…") : h("button", { onclick }, "Audit now"),
  );
}

/** Draws the card. `site` is the site's status, or null if it was denied. `current` holds
 * [severity, summary, advice] for its problems, and `failing` the unexpected critical checks. */
export function findingsCard(view, site, current, failing) {
  const available = Boolean(site);
  const token = sessionStorage.getItem("token");
  if (latest.token !== token) latest = { token, dueMs: 0 };
  if (available && !latest.running && Date.now() >= latest.dueMs)
    run(view, latest.result ? `${DOCTOR_MINUTES}m` : "1m");
  const asRow = (one) => [one.Severity, one.Summary, one.Advice];
  const rows = [
    ...current,
    ...(latest.result?.Findings ?? []).filter((one) => !isFollowed(one)).map(asRow),
  ];
  if (failing.length)
    rows.push([
      "warning",
      `${count(failing.length, "critical check")}.`,
      "DNS normally omits instances with a critical check. See the check output below.",
    ]);
  rows.sort((a, b) => SEVERITIES.indexOf(a[0]) - SEVERITIES.indexOf(b[0]));
  return card(
    null,
    rows
      .slice(0, SHOWN)
      .map(([severity, summary, advice]) => h("p", h("strong." + severity, summary), " ", advice)),
    rows.length > SHOWN &&
      h(
        "p",
        `There are at least ${count(rows.length, "problem")}. ` +
          "Run proconsul doctor to list all of them.",
      ),
    available &&
      site.Status === "ok" &&
      Boolean(latest.result?.Findings) &&
      rows.every(([severity]) => severity === "info") &&
      h("p", h("strong.passing", "The site is healthy.")),
    !available && h("p", "This token does not have permission to view the servers."),
    available && footer(view),
  );
}
