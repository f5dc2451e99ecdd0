// How every page orders, searches and draws health checks.

import { concealed, firstOf, h, link, reason, restricted, state, table } from "./parts.js";

const STATUSES = ["critical", "warning", "passing"];
/** The rows of failing checks at the top of a page. More would push the rest out of view. */
export const CHECK_ROWS = 5;
const REASONS = 3; // failing checks whose reasons one row of a list shows
const REASON_LENGTH = 200;
// The server gives the status "expected" to the checks that fail by design.
export const checksIn = (status) => `health/state/${status}?mark-expected`;

const rank = (checks = []) =>
  checks.reduce((least, { Status }) => {
    const at = STATUSES.indexOf(Status);
    return at < 0 ? least : Math.min(least, at);
  }, 2);
export const isFailing = (check) => rank([check]) < 2;
/** Returns a copy of `items` in which those with the worst checks come first. */
export const failuresFirst = (items, checksOf = (check) => [check]) =>
  (items ?? [])
    .map((item) => [rank(checksOf(item)), item])
    .sort(([a], [b]) => a - b)
    .map(([, item]) => item);

/** Returns the nodes that the servers have marked as failed. */
export const failedNodes = (checks) =>
  new Set(
    checks
      ?.filter((one) => one.CheckID === "serfHealth" && one.Status === "critical")
      .map((one) => one.Node),
  );
/** Withdraws the status "passing" from the checks of failed nodes, which no agent updates. */
export function asKnown(checks) {
  const failed = failedNodes(checks);
  return (checks ?? []).map((check) =>
    check.Status === "passing" && failed.has(check.Node) ? { ...check, Status: "unknown" } : check,
  );
}

export const label = (status) => (status === "expected" ? "not for this role" : status);

/** Returns the texts by which a search finds a check, and whatever has that check. */
export const wordsOf = (check) => [
  check.Node,
  check.CheckID,
  check.Name,
  check.ServiceName,
  check.ServiceID,
  label(check.Status),
  check.Output,
  check.Notes,
];

const shorten = (text) => (text.length > REASON_LENGTH ? text.slice(0, REASON_LENGTH) + "…" : text);

/** Counts the checks by status, and shows the reasons of the first failing ones. */
export function tally(all) {
  const checks = asKnown(all);
  if (!checks.length)
    return restricted ? concealed("none, or hidden from this token") : h("small", "none");
  const reasons = failuresFirst(checks.filter(isFailing)).map(
    (check) => `${check.CheckID} on ${check.Node}: ${reason(check)}`,
  );
  return [
    [...STATUSES, "unknown", "expected"].map((status) => {
      const number = checks.filter((check) => check.Status === status).length;
      return number > 0 && [state(status, `${number} ${label(status)}`), " "];
    }),
    firstOf([...new Set(reasons)], REASONS, (text) => h("div", h("code", shorten(text)))),
  ];
}

/** Draws the checks that the search finds, the failures first. `rows` is as in View.found. */
export const checkTable = (view, checks, rows) =>
  view.found(
    failuresFirst(asKnown(checks)),
    wordsOf,
    (shown) =>
      table(
        ["Node", "Service", "Check", "Status", "Output"],
        shown.map((check) => [
          link("nodes", check.Node),
          check.ServiceName && link("services", check.ServiceName),
          check.CheckID,
          state(check.Status, label(check.Status)),
          h("code", reason(check)),
        ]),
      ),
    rows,
  );
