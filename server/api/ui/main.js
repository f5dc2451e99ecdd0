// Entry point of the web UI: URL routing, the datacenter selector, and the Overview page.

import { startAccount } from "./account.js";
import { callApi, datacenter, settings, sleep, watchAgent } from "./api.js";
import { node, nodes, service, services } from "./catalog.js";
import { CHECK_ROWS, checkTable, checksIn, isFailing } from "./checks.js";
import { findingsCard } from "./doctor.js";
import { key, keys, session, sessions } from "./keys.js";
import { lock, locks } from "./locks.js";
import { namesOf } from "./names.js";
import { STATUS } from "./outage.js";
import {
  card,
  causesOf,
  clock,
  concealed,
  h,
  href,
  latestOf,
  link,
  once,
  size,
  table,
} from "./parts.js";
import {
  CLUSTER_SOURCES,
  clusterPage,
  downReplicas,
  mergeClusters,
  nameOf,
  problemsOf,
} from "./patroni.js";
import { preloadRunbooks, runbook } from "./runbook.js";
import { clusterTable, isPresent, serverRole, statusCard } from "./status.js";
import { View } from "./view.js";

const LOSSES = 10; // lost locks that the Overview lists
const RETRY_MS = 3000;

const serverRow = (server) => [
  link("nodes", server.Name),
  serverRole(server),
  h("span.address", server.Address),
  ...(server.Heard && server.Version
    ? [
        server.Version,
        server.AppliedIndex,
        server.SyncMicroseconds ? `${(server.SyncMicroseconds / 1000).toFixed(2)} ms` : "",
        size(server.StateBytes),
        size(server.DiskFreeBytes),
      ]
    : []),
];

const serversCard = (servers) =>
  card(
    "Servers",
    servers
      ? table(
          [
            "Server",
            "Role",
            "Address",
            "Version",
            "Applied index",
            "Sync time",
            "Data size",
            "Disk free",
          ],
          servers.map(serverRow),
        )
      : concealed(),
  );

function lossesCard(entries) {
  const lost = (entries ?? []).filter((entry) => !entry.Key.includes("/members/"));
  return card(
    latestOf("Locks lost in the last 24 hours", lost, LOSSES),
    table(
      ["Time", "Lock", "Lost by"],
      lost
        .slice(-LOSSES)
        .reverse()
        .map((entry) => [
          clock(entry.Time),
          h("a", { href: href("locks", entry.Key, { at: entry.ID }) }, entry.Key),
          entry.SessionName ?? entry.Node,
        ]),
    ),
  );
}

function overview(view) {
  view.search();
  view.liveParts(
    [
      STATUS,
      "operator/vitals",
      checksIn("critical"),
      // A search also covers the passing checks.
      { path: () => checksIn(view.words.length ? "any" : "warning") },
      "operator/journal?kind=lock-lost&since=24h",
      namesOf(() => view.shownClusters ?? []),
      ...CLUSTER_SOURCES,
    ],
    (site, servers, critical, others, lost, names, worst, all) => {
      servers?.sort((a, b) => a.Heard - b.Heard || a.Name.localeCompare(b.Name));
      const clusters = mergeClusters(worst, all);
      const checks = [
        ...(critical ?? []).filter(isFailing),
        ...(others ?? []).filter((check) => check.Status !== "critical"),
      ];
      const failing = checks.filter(isFailing);
      const shown = view.words.length ? checks : failing;
      const problems = site?.Problems
        ? causesOf(site.Problems).map((one) => ({ ...one, current: isPresent(site) }))
        : problemsOf(clusters);
      const complete = ![critical, others, worst, all].includes(undefined);
      return [
        site?.Clusters && statusCard(site, servers ?? []),
        once([site], () =>
          findingsCard(
            view,
            site,
            [...problems, ...clusters.flatMap(downReplicas)],
            failing,
            complete,
          ),
        ),
        shown.length > 0 &&
          card(
            view.words.length ? "Checks" : "Failing checks",
            checkTable(view, shown, CHECK_ROWS),
          ),
        clusterTable(view, site, clusters, names),
        once([servers], () => serversCard(servers)),
        once([lost], () => lossesCard(lost)),
      ];
    },
  );
}

// Maps each tab to its list view and its detail view.
const TABS = new Map(
  Object.entries({
    overview: [overview, overview],
    clusters: [overview, clusterPage],
    locks: [locks, lock],
    services: [services, service],
    nodes: [nodes, node],
    keys: [keys, key],
    sessions: [sessions, session],
    runbooks: [runbook, runbook],
  }),
);
const main = document.querySelector("main");
let view;

function route(event) {
  const [, requested, path = "", query] = location.hash.match(/^#\/(\w+)\/?([^?]*)\??(.*)/) ?? [];
  const tab = TABS.has(requested) ? requested : "overview";
  // Unlike decodeURIComponent, this never throws.
  const name = new URLSearchParams("name=" + path.replace(/[+&]/g, encodeURIComponent)).get("name");
  const subject = tab === "clusters" ? nameOf({ LeaderKey: name }) : name;
  const title = subject || tab[0].toUpperCase() + tab.slice(1);
  for (const a of document.querySelectorAll("nav a"))
    a.ariaCurrent = a.hash === "#/" + tab ? "page" : null;
  document.title = `${title} · Proconsul`;
  document.querySelector("dialog")?.close();
  main.replaceChildren(h("h1", title));
  if (event) main.focus();
  view?.close();
  view = new View(main, name, new URLSearchParams(query));
  // Browsers resolve "." and ".." in a URL path, so a crafted link could send the token to another
  // endpoint.
  if (/(^|\/)\.\.?(\/|$)/.test(name))
    main.append(
      card(
        null,
        "A browser cannot request a name with a “.” or “..” path segment. " +
          "Use the command line instead.",
      ),
    );
  else TABS.get(tab)[name ? 1 : 0](view);
}

/** Replaces the datacenter's name with a selector if there is a choice. The list comes from the
 * agent's own datacenter, because the one on display may be unreachable. */
async function offerDatacenters() {
  let known;
  while (!known)
    known = await callApi("catalog/datacenters", { where: settings.Datacenter }).then(
      (response) => response.data,
      (error) => (error.refused ? [] : sleep(RETRY_MS)),
    );
  const names = [...new Set([settings.Datacenter, ...known, datacenter])].sort();
  const select = document.getElementById("datacenters");
  select.replaceChildren(
    ...names.map((name) => h("option", { selected: name === datacenter }, name)),
  );
  select.onchange = () => {
    const dc = select.value;
    select.value = datacenter; // The user may decide to stay for unsaved text.
    const address = new URL(location);
    if (dc === settings.Datacenter) address.searchParams.delete("dc");
    else address.searchParams.set("dc", dc);
    location.assign(address);
  };
  select.hidden = names.length < 2;
  document.getElementById("datacenter").hidden = !select.hidden;
}

document.getElementById("datacenter").textContent = datacenter;
offerDatacenters();
startAccount(() => {
  offerDatacenters(); // The list may need a token.
  route();
});
addEventListener("hashchange", route);
addEventListener("keydown", (event) => {
  const search = main.querySelector("[type=search]");
  if (event.key === "/" && search && !event.target.matches("input, textarea")) {
    event.preventDefault();
    search.focus();
  }
});
document.addEventListener("visibilitychange", () => view.redraw());
route();
watchAgent();
preloadRunbooks();
