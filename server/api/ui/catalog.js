// The Services and Nodes pages, including health checks.

import { story } from "./locks.js";
import {
  card,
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
import { CLUSTER_SOURCES, excuser, mergeClusters, ruling } from "./patroni.js";

const STATUSES = ["critical", "warning", "passing"];
const REASONS = 3; // critical checks whose reasons one row of a list shows
const REASON_LENGTH = 200;

const rank = (checks = []) =>
  Math.min(2, ...checks.map((check) => STATUSES.indexOf(check.Status)).filter((at) => at >= 0));
const inDNS = (instance) =>
  instance.Checks.every(
    (check) =>
      (instance.tie?.Kept && check.CheckID === "serfHealth") ||
      (instance.tie?.Excused && check.ServiceID && check.Status === "critical") ||
      (check.Status !== "critical" && !(settings.OnlyPassing && check.Status === "warning")),
  );
const hasTag = (instance, tag) =>
  instance.Service.Tags?.some((own) => own.toLowerCase() === tag.toLowerCase()) &&
  !(instance.tie?.Omitted && /^(primary|master|standby-leader)$/i.test(tag));
const addressOf = ({ Node, Service }) => `${Service.Address || Node.Address} port ${Service.Port}`;

const label = (status) => (status === "expected" ? "not for this role" : status);
/** Returns the checks, with the status "expected" for those that fail by design. `lists` are the
 * responses of CLUSTER_SOURCES. */
const excuse = (checks, lists) => checks?.map(excuser(checks, mergeClusters(...lists))) ?? [];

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
  view.live(
    ["catalog/services", "health/state/any", ...CLUSTER_SOURCES],
    (tags, health, ...lists) => {
      const all = excuse(health, lists);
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
      const names = Object.keys(tags ?? {}).sort(
        (a, b) => rank(checks.get(a)) - rank(checks.get(b)),
      );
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
    },
  );
}

/** Says whether DNS has the instance. `excused` comes from excuser(). */
function presence(instance, excused) {
  if (!inDNS({ ...instance, Checks: instance.Checks.map(excused) })) return state("critical", "no");
  if (!inDNS(instance)) return state("expected", label("expected"));
  return instance.tie?.StaleClaim ? state("warning", "not as primary") : state("passing", "yes");
}

export function service(view) {
  const name = escapePath(view.name);
  view.search();
  view.live(
    [`health/service/${name}`, `operator/explain/service/${name}`, ...CLUSTER_SOURCES],
    (found, response, worst, all) => {
      const clusters = mergeClusters(worst, all);
      const excused = excuser(found?.flatMap((one) => one.Checks) ?? [], clusters);
      const ties = new Map(
        clusters.flatMap((cluster) =>
          cluster.Instances.filter((one) => !one.Foreign).map((one) => [
            `${one.Node}\0${one.ID}`,
            { ...one, note: ruling(cluster, one) },
          ]),
        ),
      );
      const instances = found?.map((one) => ({
        ...one,
        tie: ties.get(`${one.Node.Node}\0${one.Service.ID}`),
      }));
      const tags = [...new Set((instances ?? []).flatMap((one) => one.Service.Tags ?? []))]
        .filter(Boolean)
        .sort();
      const records = (tag) => {
        const named = (instances ?? []).filter((one) => inDNS(one) && (!tag || hasTag(one, tag)));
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
            ["", ...tags.slice(0, 20)].map((tag) => [
              h("code", [tag, view.name, "service", settings.Domain].filter(Boolean).join(".")),
              records(tag),
            ]),
          ),
        ),
        card(
          "Instances",
          view.found(
            instances?.sort((a, b) => inDNS(a) - inDNS(b)),
            (one) => `${one.Node.Node} ${addressOf(one)} ${one.Service.Tags}`,
            (shown) =>
              table(
                ["Node", "Address", "Tags", "In DNS", "Checks"],
                shown.map((one) => [
                  link("nodes", one.Node.Node),
                  addressOf(one),
                  one.Service.Tags?.join(", "),
                  [presence(one, excused), one.tie?.note && h("div", one.tie.note)],
                  one.Checks.map(excused).map((check) =>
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
  view.live(["catalog/nodes", "health/state/any", ...CLUSTER_SOURCES], (all, health, ...lists) => {
    const checks = groupBy(excuse(health, lists), (check) => check.Node);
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
    [
      `catalog/node/${name}`,
      `health/node/${name}`,
      `operator/explain/node/${name}`,
      ...CLUSTER_SOURCES,
    ],
    (found, checks, response, ...lists) => [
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
      card("Checks", checkTable(excuse(checks, lists))),
      story(view, response),
    ],
  );
}
