// The second card of the Overview page: the findings of `proconsul doctor`.
// A run asks every host, so the page does not poll it. It polls only the findings that a server
// has without asking anyone.

import { callApi, currentToken } from "./api.js";
import { card, clock, count, h, outdated, problem } from "./parts.js";

// Further problems and all notes are folded. A long table of clusters must stay in view.
const shownOf = (site) => (site?.ClusterCount > 10 ? 2 : 20);
const LISTED = 100;
const CLAIM_MS = 3000;
const RUN_TIMEOUT_MS = 120000;
const RETRY_MS = 5000;
const DOCTOR_MINUTES = 10; // All open pages together cause one run per server in this time.
const RANKS = { critical: 0, warning: 1, notice: 1, info: 2 };
// The page follows the status of the Patroni clusters and the critical checks anyway, so it
// replaces these older findings of the run.
const isFollowed = ({ Source, Code }) =>
  Source !== "audit" || Code === "check-critical" || Code === "patroni-paused";

// The token, the last result or error, and when the next run is due; kept when the user visits
// other pages.
let latest = {};

// A run can occupy one of the browser's six connections for a minute, so the windows take turns.
// The claim of a window that has been closed expires.
const claim = () => localStorage.setItem("auditing", Date.now());
const isClaimed = () => Math.abs(Date.now() - localStorage.getItem("auditing")) < CLAIM_MS;

/** Gets a result that is younger than `maxAge`. */
async function run(view, maxAge) {
  const own = Object.assign(latest, { running: true });
  const renewal = setInterval(claim, CLAIM_MS / 3);
  claim();
  try {
    const { data } = await callApi(`operator/doctor?stale&max_age=${maxAge}`, {
      timeoutMs: RUN_TIMEOUT_MS,
    });
    Object.assign(own, { result: data, error: null, dueMs: Date.now() + DOCTOR_MINUTES * 60000 });
  } catch (error) {
    Object.assign(own, { error: error.message, dueMs: Date.now() + RETRY_MS });
  }
  clearInterval(renewal);
  localStorage.removeItem("auditing");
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
    latest.error && !outdated && h("strong.warning", `The audit failed: ${latest.error} `),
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
 * the causes of its problems, and `failing` the checks that fail unexpectedly. */
export function findingsCard(view, site, current, failing) {
  const available = Boolean(site);
  const token = currentToken();
  if (latest.token !== token) latest = { token, dueMs: 0 };
  if (available && !outdated && !latest.running && Date.now() >= latest.dueMs && !isClaimed())
    run(view, latest.result ? `${DOCTOR_MINUTES}m` : "1m");
  const audited = outdated ? [] : (latest.result?.Findings ?? []);
  const rows = [...current, ...audited.filter((one) => !isFollowed(one))];
  const critical = failing.filter((check) => check.Status === "critical").length;
  if (critical)
    rows.push({
      Severity: "warning",
      Summary: `${count(critical, "critical check")}.`,
      Advice: "DNS normally omits instances with a critical check. See the check output below.",
      // Beside another problem, the checks are usually its effect.
      Runbook:
        current.every((one) => one.Severity === "info") &&
        "docs/reference/doctor.md#check-critical",
    });
  if (failing.length > critical)
    rows.push({
      Severity: "warning",
      Summary: `${count(failing.length - critical, "check")} with a warning.`,
      Advice: "See the check output below.",
    });
  rows.sort((a, b) => RANKS[a.Severity] - RANKS[b.Severity]);
  const problems = rows.filter((one) => one.Severity !== "info");
  const folded = (list, noun) =>
    h(
      "details",
      { hidden: !list.length },
      h("summary", count(list.length, noun)),
      list.slice(0, LISTED).map(problem),
    );
  return card(
    outdated && !current.some((one) => one.current) && "Findings, as last known",
    h(
      "div",
      problems.slice(0, shownOf(site)).map(problem),
      !outdated &&
        site?.Status === "ok" &&
        Boolean(latest.result?.Findings) &&
        !problems.length &&
        h("p", h("strong.passing", "The site is healthy.")),
    ),
    folded(problems.slice(shownOf(site)), "more problem"),
    folded(rows.slice(problems.length), "note"),
    rows.length > LISTED &&
      h(
        "p",
        `There are at least ${count(rows.length, "finding")}. ` +
          "Run proconsul doctor to list all of them.",
      ),
    !available && h("p", "This token does not have permission to view the servers."),
    available && footer(view),
  );
}
