// The second card of the Overview page: the findings of `proconsul doctor`.
// A run asks every host, so the page does not poll it. It polls only the findings that a server
// has without asking anyone.

import { callApi, currentToken, now } from "./api.js";
import { card, clock, count, duration, h, outdated, problem } from "./parts.js";

// Further problems and all notes are folded. A long table of clusters must stay in view.
const shownOf = (site) => (site?.ClusterCount > 10 ? 2 : 20);
const LISTED = 100;
const CLAIM_MS = 3000;
const RUN_TIMEOUT_MS = 120000;
const RETRY_MS = 5000;
const DOCTOR_S = 600; // All open pages together cause one run per server in this time.
// While an audit's problem stands, it is repeated after this time, or later on a large site.
const RECHECK_S = 20;
const RECHECK_S_PER_HOST = 0.5;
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

/** Returns for how many seconds a result is shown before the next run. */
function lifeOf({ Findings = [], Hosts }) {
  const stands = Findings.some((one) => !isFollowed(one) && one.Severity !== "info");
  return stands ? Math.min(DOCTOR_S, Math.max(RECHECK_S, Hosts * RECHECK_S_PER_HOST)) : DOCTOR_S;
}

/** Gets a result that is younger than `maxAge` seconds. */
async function run(view, maxAge) {
  const own = Object.assign(latest, { running: true });
  const renewal = setInterval(claim, CLAIM_MS / 3);
  claim();
  try {
    const { data } = await callApi(`operator/doctor?stale&max_age=${maxAge}s`, {
      timeoutMs: RUN_TIMEOUT_MS,
    });
    Object.assign(own, { result: data, error: null, dueMs: Date.now() + lifeOf(data) * 1000 });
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
    if (!latest.running) run(view, 0);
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
    h("button", { onclick, "aria-disabled": String(Boolean(latest.running)) }, "Audit now"),
    latest.running && h("small", " Auditing the hosts…"),
  );
}

/** Draws the card. `site` is the site's status, or null if it was denied. `current` holds
 * the causes of its problems, and `failing` the checks that fail unexpectedly. These lists are
 * `complete` once all their responses have arrived. */
export function findingsCard(view, site, current, failing, complete) {
  const available = Boolean(site);
  const token = currentToken();
  if (latest.token !== token) latest = { token, dueMs: 0 };
  if (available && !outdated && !latest.running && Date.now() >= latest.dueMs && !isClaimed())
    run(view, latest.result ? lifeOf(latest.result) : RECHECK_S);
  const audited = outdated ? [] : (latest.result?.Findings ?? []);
  const note = `The audit saw this ${duration(now() - Date.parse(latest.result?.Time))} ago.`;
  const rows = [
    ...current,
    ...audited.filter((one) => !isFollowed(one)).map((one) => ({ ...one, note })),
  ];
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
        complete &&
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
