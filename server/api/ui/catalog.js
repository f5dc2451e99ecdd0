// The Services and Nodes pages.

import { escapePath, quoted, settings } from "./api.js";
import {
  CHECK_ROWS,
  asKnown,
  checkTable,
  checksIn,
  failuresFirst,
  isFailing,
  label,
  tally,
  wordsOf,
} from "./checks.js";
import { story } from "./locks.js";
import {
  card,
  count,
  dnsName,
  firstOf,
  groupBy,
  h,
  link,
  missing,
  once,
  outdated,
  reason,
  state,
  table,
} from "./parts.js";
import { CLUSTER_SOURCES, mergeClusters, ruling } from "./patroni.js";

const TAGS = 20; // tags whose DNS answers the page of a service shows
const RECORDS = 8; // addresses shown for one name
// A pasted text must not exceed the limits of a filter.
const SEARCHED_WORDS = 4;
const SEARCHED_LENGTH = 64;

const idOf = ({ Node, Service }) => `${Node.Node}\0${Service.ID}`;
const checkIdOf = ({ Node, CheckID }) => `${Node}\0${CheckID}`;
const addressOf = ({ Node, Service }) => `${Service.Address || Node.Address} port ${Service.Port}`;

/** Returns the source for the services that have an instance whose ID contains the search words.
 * The listing of checks does not name an instance that has none. */
function servicesByID(view) {
  // The flag (?i) would fail for characters beyond ASCII.
  const literal = (letter) =>
    letter === letter.toUpperCase()
      ? letter.replace(/[$()*+.?[\\\]^{|}]/, "\\$&")
      : `[${letter}${letter.toUpperCase()}]`;
  const contains = (word) =>
    `ServiceID matches ${quoted([...word].slice(0, SEARCHED_LENGTH).map(literal).join(""))}`;
  const filter = () => view.words.slice(0, SEARCHED_WORDS).map(contains).join(" and ");
  return { path: () => filter() && `catalog/services?filter=${encodeURIComponent(filter())}` };
}

export function services(view) {
  view.search();
  view.live(["catalog/services", checksIn("any"), servicesByID(view)], (tags, health, byID) => {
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
          ? {
              ...failed.get(check.Node),
              ServiceName: check.ServiceName,
              ServiceID: check.ServiceID,
            }
          : check,
      ),
      (check) => check.ServiceName,
    );
    const names = failuresFirst(Object.keys(tags ?? {}), (name) => checks.get(name));
    return card(
      null,
      view.found(
        names,
        (name) => [
          name,
          tags[name],
          checks.get(name)?.map(wordsOf),
          Object.hasOwn(byID ?? {}, name) ? view.words : [],
        ],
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
    return { instances, answers: new Map(answers), tags: tags.length };
  }
  // The page shows which of its registered tags DNS hides for an instance.
  return { path: `${path}?stored-tags`, extend };
}

/** Says whether the answers have the instance. `absent` lists its tags whose answers lack it. */
function presence({ absent, Checks }) {
  const has = (status) => Checks.some((check) => check.Status === status);
  if (!absent.length) return state("passing", "yes");
  if (!absent.includes("")) return state("warning", "not as " + absent.join(" or "));
  if (has("expected") && !has("critical")) return state("expected", label("expected"));
  return state("critical", "no");
}

const records = (named) =>
  named.length
    ? firstOf(named, RECORDS, (one) => h("div", addressOf(one)))
    : state("critical", "no healthy instances" + (settings.ACLs ? " visible to this token" : ""));

const answersCard = (view, { answers, tags }) =>
  card(
    outdated ? "DNS answers, as last known" : "Current DNS answers",
    table(
      ["Name", "Answer"],
      [...answers].map(([tag, named]) => [h("code", dnsName(tag, view.name)), records(named)]),
    ),
    tags > answers.size && h("p", h("small", `and ${count(tags - answers.size, "more name")}`)),
  );

/** Completes the instances with the tags that DNS omits, and with the reason. */
function instancesOf(found, checks, clusters) {
  const answered = new Map(
    [...found.answers].map(([tag, named]) => [tag, new Set(named.map(idOf))]),
  );
  const expected = new Map(
    checks?.filter((one) => one.Status === "expected").map((one) => [checkIdOf(one), one]),
  );
  const notes = new Map(
    clusters.flatMap((cluster) =>
      cluster.Instances.filter((one) => !one.Foreign).map((one) => [
        `${one.Node}\0${one.ID}`,
        ruling(cluster, one),
      ]),
    ),
  );
  return found.instances.map((one) => ({
    ...one,
    Checks: failuresFirst(
      asKnown(one.Checks.map((check) => expected.get(checkIdOf(check)) ?? check)),
    ),
    absent: ["", ...(one.Service.Tags ?? [])].filter(
      (tag) => answered.get(tag)?.has(idOf(one)) === false,
    ),
    note: notes.get(idOf(one)),
  }));
}

const instanceRow = (one) => [
  link("nodes", one.Node.Node),
  one.Service.ID,
  addressOf(one),
  one.Service.Tags?.join(", "),
  [presence(one), one.note && h("div", one.note)],
  one.Checks.map((check) =>
    h(
      "details",
      { open: isFailing(check) },
      h("summary", state(check.Status, ""), check.CheckID),
      h("code", reason(check)),
    ),
  ),
];

function serviceCards(view, found, checks, clusters) {
  if (!found?.instances.length) return missing("service");
  const instances = instancesOf(found, checks, clusters);
  const failing = instances.filter((one) => one.Checks.some(isFailing));
  return [
    // The answers for many tags would push the failures off the screen.
    failing.length > 0 &&
      card(
        `Failing instances: ${failing.length} of ${instances.length}`,
        checkTable(
          view,
          failing.flatMap((one) => one.Checks.filter(isFailing)),
          CHECK_ROWS,
        ),
      ),
    answersCard(view, found),
    card(
      "Instances",
      view.found(
        failuresFirst(
          instances.sort((a, b) => b.absent.length - a.absent.length),
          (one) => one.Checks,
        ),
        (one) => [
          one.Node.Node,
          one.Service.ID,
          addressOf(one),
          one.Service.Tags,
          one.Checks.map(wordsOf),
        ],
        (shown) =>
          table(["Node", "ID", "Address", "Tags", "In DNS", "Checks"], shown.map(instanceRow)),
      ),
    ),
  ];
}

export function service(view) {
  const name = escapePath(view.name);
  view.search();
  view.liveParts(
    [
      lookups(name),
      `health/checks/${name}?mark-expected`,
      `operator/explain/service/${name}`,
      ...CLUSTER_SOURCES,
    ],
    (found, checks, response, worst, all) => [
      once([found, checks], () => serviceCards(view, found, checks, mergeClusters(worst, all))),
      story(view, response),
    ],
  );
}

export function nodes(view) {
  view.search();
  view.live(["catalog/nodes", checksIn("any")], (all, health) => {
    const checks = groupBy(health ?? [], (check) => check.Node);
    return card(
      null,
      view.found(
        failuresFirst(all, (one) => checks.get(one.Node)),
        (one) => [one.Node, one.Address, checks.get(one.Node)?.map(wordsOf)],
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

function servicesOfNode(view, { Node, Services }, checks) {
  const own = groupBy(checks, (check) => check.ServiceID);
  return card(
    `Services at ${Node.Address}`,
    view.found(
      failuresFirst(Object.values(Services ?? {}), (one) => own.get(one.ID)),
      (one) => [one.Service, one.ID, one.Port, one.Tags, own.get(one.ID)?.map(wordsOf)],
      (shown) =>
        table(
          ["Service", "ID", "Port", "Tags"],
          shown.map((one) => [
            link("services", one.Service),
            one.ID,
            one.Port,
            one.Tags?.join(", "),
          ]),
        ),
    ),
  );
}

export function node(view) {
  const name = escapePath(view.name);
  view.search();
  view.liveParts(
    [`catalog/node/${name}`, `health/node/${name}?mark-expected`, `operator/explain/node/${name}`],
    (found, checks, response) => [
      once([found, checks], () =>
        found?.Node
          ? [
              card("Checks", checkTable(view, checks, 20)),
              servicesOfNode(view, found, checks ?? []),
            ]
          : missing("node"),
      ),
      story(view, response),
    ],
  );
}
