// The Services and Nodes pages, including health checks.

import { story } from "./locks.js";
import {
  card,
  dnsName,
  escapePath,
  groupBy,
  h,
  link,
  outdated,
  reason,
  settings,
  state,
  table,
} from "./parts.js";
import { CLUSTER_SOURCES, mergeClusters, ruling } from "./patroni.js";

const STATUSES = ["critical", "warning", "passing"];
const REASONS = 3; // critical checks whose reasons one row of a list shows
const REASON_LENGTH = 200;
const TAGS = 20; // tags whose DNS answers the page of a service shows
// The server gives the status "expected" to the checks that fail by design.
const ALL_CHECKS = "health/state/any?mark-expected";

const rank = (checks = []) =>
  Math.min(2, ...checks.map((check) => STATUSES.indexOf(check.Status)).filter((at) => at >= 0));
const idOf = ({ Node, Service }) => `${Node.Node}\0${Service.ID}`;
const checkIdOf = ({ Node, CheckID }) => `${Node}\0${CheckID}`;
const addressOf = ({ Node, Service }) => `${Service.Address || Node.Address} port ${Service.Port}`;

const label = (status) => (status === "expected" ? "not for this role" : status);

/** Counts the checks by status, and shows the reasons of the first critical ones. */
const tally = (checks = []) => [
  [...STATUSES, "expected"].map((status) => {
    const number = checks.filter((check) => check.Status === status).length;
    return number > 0 && [state(status, `${number} ${label(status)}`), " "];
  }),
  [
    ...new Set(
      checks
        .filter((check) => check.Status === "critical")
        .map((check) => `${check.CheckID} on ${check.Node}: ${reason(check)}`),
    ),
  ]
    .slice(0, REASONS)
    .map((text) =>
      h("div", h("code", text.length > REASON_LENGTH ? text.slice(0, REASON_LENGTH) + "…" : text)),
    ),
];

export const checkTable = (checks) =>
  table(
    ["Node", "Check", "Status", "Output"],
    checks.map((check) => [
      link("nodes", check.Node),
      check.ServiceName ? link("services", check.ServiceName, check.CheckID) : check.CheckID,
      state(check.Status, label(check.Status)),
      h("code", reason(check)),
    ]),
  );

export function services(view) {
  view.search();
  view.live(["catalog/services", ALL_CHECKS], (tags, health) => {
    const all = health ?? [];
    // Service checks on a failed node keep their last status. Show them as critical, because DNS
    // excludes those instances.
    const failed = new Map(
      all
        .filter((check) => !check.ServiceID && check.Status === "critical")
        .map((check) => [check.Node, check]),
    );
    const checks = groupBy(
      all.map((check) =>
        failed.has(check.Node)
          ? { ...failed.get(check.Node), ServiceName: check.ServiceName }
          : check,
      ),
      (check) => check.ServiceName,
    );
    const names = Object.keys(tags ?? {}).sort((a, b) => rank(checks.get(a)) - rank(checks.get(b)));
    return card(
      null,
      view.found(
        names,
        (name) => `${name} ${tags[name]}`,
        (shown) =>
          table(
            ["Service", "Tags", "Checks"],
            shown.map((name) => [
              link("services", name),
              tags[name]?.join(", "),
              tally(checks.get(name)),
            ]),
          ),
      ),
    );
  });
}

/** Returns the source for the `instances` of a service, and the `answers`, which map each tag to
 * the instances that the server selects for its DNS name. The tag "" is the plain name. */
function lookups(name) {
  const path = `health/service/${name}`;
  const healthy = settings.OnlyPassing
    ? { passing: "" }
    : { filter: 'not (Checks.Status == "critical")' };
  async function extend(instances, get) {
    const tags = [...new Set(["", ...instances.flatMap((one) => one.Service.Tags ?? [])])];
    const lookUp = async (tag) => [
      tag,
      await get(`${path}?${new URLSearchParams(tag ? { ...healthy, tag } : healthy)}`),
    ];
    const answers = await Promise.all(
      tags
        .sort()
        .slice(0, 1 + TAGS)
        .map(lookUp),
    );
    return { instances, answers: new Map(answers) };
  }
  // The page shows which of its registered tags DNS hides for an instance.
  return { path: `${path}?stored-tags`, extend };
}

/** Says whether the answers have the instance. `missing` lists its tags whose answers lack it. */
function presence({ missing, Checks }) {
  const has = (status) => Checks.some((check) => check.Status === status);
  if (!missing.length) return state("passing", "yes");
  if (!missing.includes("")) return state("warning", "not as " + missing.join(" or "));
  if (has("expected") && !has("critical")) return state("expected", label("expected"));
  return state("critical", "no");
}

export function service(view) {
  const name = escapePath(view.name);
  view.search();
  view.live(
    [
      lookups(name),
      `health/checks/${name}?mark-expected`,
      `operator/explain/service/${name}`,
      ...CLUSTER_SOURCES,
    ],
    (found, checks, response, worst, all) => {
      const answers = [...(found?.answers ?? [])];
      const answered = new Map(answers.map(([tag, named]) => [tag, new Set(named.map(idOf))]));
      const expected = new Map(
        checks?.filter((one) => one.Status === "expected").map((one) => [checkIdOf(one), one]),
      );
      const notes = new Map(
        mergeClusters(worst, all).flatMap((cluster) =>
          cluster.Instances.filter((one) => !one.Foreign).map((one) => [
            `${one.Node}\0${one.ID}`,
            ruling(cluster, one),
          ]),
        ),
      );
      const instances = found?.instances.map((one) => ({
        ...one,
        Checks: one.Checks.map((check) => expected.get(checkIdOf(check)) ?? check),
        missing: ["", ...(one.Service.Tags ?? [])].filter(
          (tag) => answered.get(tag)?.has(idOf(one)) === false,
        ),
        note: notes.get(idOf(one)),
      }));
      const records = (named) => {
        return named.length
          ? [
              named.slice(0, 8).map((one) => h("div", addressOf(one))),
              named.length > 8 && `and ${named.length - 8} more`,
            ]
          : state("critical", "no healthy instances");
      };
      return [
        card(
          outdated ? "DNS answers, as last known" : "Current DNS answers",
          table(
            ["Name", "Answer"],
            answers.map(([tag, named]) => [h("code", dnsName(tag, view.name)), records(named)]),
          ),
        ),
        card(
          "Instances",
          view.found(
            instances?.sort((a, b) => b.missing.length - a.missing.length),
            (one) => `${one.Node.Node} ${addressOf(one)} ${one.Service.Tags}`,
            (shown) =>
              table(
                ["Node", "Address", "Tags", "In DNS", "Checks"],
                shown.map((one) => [
                  link("nodes", one.Node.Node),
                  addressOf(one),
                  one.Service.Tags?.join(", "),
                  [presence(one), one.note && h("div", one.note)],
                  one.Checks.map((check) =>
                    h(
                      "details",
                      { open: !["passing", "expected"].includes(check.Status) },
                      h("summary", state(check.Status, ""), check.CheckID),
                      h("code", reason(check)),
                    ),
                  ),
                ]),
              ),
          ),
        ),
        story(view, response),
      ];
    },
  );
}

export function nodes(view) {
  view.search();
  view.live(["catalog/nodes", ALL_CHECKS], (all, health) => {
    const checks = groupBy(health ?? [], (check) => check.Node);
    all?.sort((a, b) => rank(checks.get(a.Node)) - rank(checks.get(b.Node)));
    return card(
      null,
      view.found(
        all,
        (one) => `${one.Node} ${one.Address}`,
        (shown) =>
          table(
            ["Node", "Address", "Checks"],
            shown.map((one) => [
              link("nodes", one.Node),
              h("span.address", one.Address),
              tally(checks.get(one.Node)),
            ]),
          ),
      ),
    );
  });
}

export function node(view) {
  const name = escapePath(view.name);
  view.live(
    [`catalog/node/${name}`, `health/node/${name}?mark-expected`, `operator/explain/node/${name}`],
    (found, checks, response) => [
      found?.Node
        ? card(
            `Services at ${found.Node.Address}`,
            table(
              ["Service", "Port", "Tags"],
              Object.values(found.Services ?? {}).map((one) => [
                link("services", one.Service),
                one.Port,
                one.Tags?.join(", "),
              ]),
            ),
          )
        : card(null, "This node is not in the catalog."),
      card("Checks", checkTable(checks ?? [])),
      story(view, response),
    ],
  );
}
