// The Keys and Sessions pages.

import { escapePath } from "./api.js";
import { Attempts, askForText, deleteDirectory, drawOutcome } from "./changes.js";
import { editorOf } from "./editor.js";
import { historyCard, historyOf } from "./history.js";
import { HELD } from "./locks.js";
import {
  card,
  clock,
  count,
  firstOf,
  groupBy,
  h,
  holderOf,
  href,
  latestOf,
  link,
  missing,
  once,
  patch,
  table,
  textOf,
} from "./parts.js";

const LOCKS = 20; // locks that the list of sessions names for each
const EVENTS = 200; // events that a session's page shows

// A token that may read only keys below a directory is denied this request for the directory.
const writable = (name) => ({
  path: () => name && `internal/ui/writable/${escapePath(name)}`,
  optional: true,
});
const valueLink = (name) => href("keys", name, name.endsWith("/") && { value: "" });

function holderLink(id, all) {
  const found = id && all?.find((one) => one.ID === id);
  return id && link("sessions", id, found ? `${holderOf(found)} on ${found.Node}` : id);
}

/** Draws a link to each directory above a key or a directory. */
const breadcrumbs = (name) =>
  h(
    "p.breadcrumbs",
    link("keys", "", "Keys"),
    [...name.matchAll(/([^/]*)\/(?!$)/g)].map((part) => [
      " / ",
      link("keys", name.slice(0, part.index) + part[0], part[1]),
    ]),
  );

/** Lists one directory. A search also covers the directories below it. */
export function keys(view) {
  const directory = view.name;
  const path = () => `kv/${escapePath(directory)}?keys${view.words.length ? "" : "&separator=/"}`;
  // A key can have the name of its directory.
  const entryLink = (name) =>
    name === directory
      ? h("a", { href: valueLink(name) }, "(the directory's own value)")
      : link("keys", name, name.slice(directory.length));
  const attempts = new Attempts();
  const onclick = attempts.handler("Deleting…", "Nothing was deleted.", () =>
    deleteDirectory(directory, attempts.report),
  );
  attempts.onChange = () => view.redraw();
  async function create() {
    const name = await askForText("Name of the new key", "Continue", directory);
    if (name && name !== directory) location.hash = valueLink(name);
  }
  view.search();
  view.root.lastChild.prepend(h("button", { onclick: create }, "New key"));
  view.live([{ path }, ...HELD, writable(directory)], (names, held, all, mayWrite) => {
    const holders = new Map((held ?? []).map((entry) => [entry.Key, entry.Session]));
    const typed = directory + (view.query.get("q") ?? "");
    return card(
      null,
      h(
        "p",
        mayWrite && names?.length > 0 && [h("button", { onclick }, "Delete directory"), " "],
        h("span", { role: "status" }, drawOutcome(attempts.outcome)),
      ),
      view.found(
        names?.sort((a, b) => b.endsWith("/") - a.endsWith("/")),
        (name) => [
          view.words.some((word) => word.includes("/")) ? name : name.slice(directory.length),
          holderLink(holders.get(name), all)?.textContent,
        ],
        (shown) =>
          table(
            ["Key", "Held by"],
            shown.map((name) => [entryLink(name), holderLink(holders.get(name), all)]),
          ),
      ),
      typed !== directory &&
        !names?.includes(typed) &&
        h("p", link("keys", typed, `Open “${typed}” as a new key`)),
    );
  });
}

/** Shows a directory or a key. */
export function key(view) {
  view.root.append(breadcrumbs(view.name));
  if (view.name.endsWith("/") && !view.query.has("value")) keys(view);
  else edit(view);
}

function edit(view) {
  const editor = editorOf(view.name);
  const path = `kv/${escapePath(view.name)}`;
  // The name may be that of a directory, without the slash. Its listing is a mere hint, so a token
  // need not be allowed to get it.
  async function extend(entries, get) {
    const looks = !entries.length && !view.name.endsWith("/");
    const below = looks ? await get(`${path}/?keys&separator=/`).catch(() => []) : [];
    return { entries, isDirectory: below.length > 0 };
  }
  editor.onOutcome = () => view.refresh();
  const history = h("div");
  view.liveParts(
    [{ path, extend }, "session/list", writable(view.name), historyOf(view.name)],
    (found, all, mayWrite, versions) =>
      once([found, mayWrite], () => {
        editor.show(found?.entries, mayWrite === true);
        patch(history, h("div", historyCard(versions, mayWrite && editor)));
        return found ? keyCard(view.name, found, all, mayWrite) : missing("key");
      }),
  );
  view.root.append(editor.element, history);
}

function keyCard(name, { entries: [entry], isDirectory }, all, mayWrite) {
  return card(
    null,
    h(
      "p",
      entry
        ? `Modified at index ${entry.ModifyIndex}. Flags ${entry.Flags}. `
        : "This key does not exist. ",
      link("locks", name, "Lock history"),
    ),
    isDirectory && h("p", "There is a directory ", link("keys", name + "/"), "."),
    entry?.Session && h("p", "Held by ", holderLink(entry.Session, all)),
    entry && textOf(entry) === null && h("p", "The value is binary and is shown in base64."),
    !mayWrite && h("p", "Read-only: this token does not have permission to write the key."),
  );
}

const lockLink = (entry) => h("div", link("locks", entry.Key));
const locksBySession = (held) => groupBy(held ?? [], (entry) => entry.Session);

/** Draws sessions. `drawLocks` gets the ID of each. */
function sessionTable(shown, drawLocks) {
  return table(
    ["Session", "Node", "TTL", "Checks", "Behavior", "Locks held"],
    shown.map((one) => [
      link("sessions", one.ID, holderOf(one)),
      link("nodes", one.Node),
      one.TTL || "none",
      [
        ...(one.NodeChecks ?? []),
        ...(one.Checks ?? []),
        ...(one.ServiceChecks ?? []).map((check) => check.ID),
      ].join(", ") || "none",
      one.Behavior,
      drawLocks(one.ID),
    ]),
  );
}

export function sessions(view) {
  view.search();
  view.live(HELD, (held, all) => {
    const locks = locksBySession(held);
    const matches = (entry) => view.words.some((word) => entry.Key.toLowerCase().includes(word));
    // The locks that the search has found come first.
    const drawLocks = (id) =>
      firstOf(
        (locks.get(id) ?? []).toSorted((a, b) => matches(b) - matches(a)),
        LOCKS,
        lockLink,
      );
    return card(
      null,
      view.found(
        all?.sort((a, b) => holderOf(a).localeCompare(holderOf(b))),
        (one) => [one.ID, one.Name, one.Node, locks.get(one.ID)?.map((entry) => entry.Key)],
        (shown) => sessionTable(shown, drawLocks),
      ),
    );
  });
}

function sessionCards(view, held, all) {
  const found = (all ?? []).filter((one) => one.ID === view.name);
  const locks = locksBySession(held).get(view.name) ?? [];
  if (!found.length) return missing("session");
  return [
    card(
      null,
      sessionTable(found, () => count(locks.length, "lock")),
    ),
    locks.length > 0 &&
      card(
        "Locks held",
        view.found(
          locks,
          (entry) => entry.Key,
          (shown) => shown.map(lockLink),
        ),
      ),
  ];
}

const eventsCard = (entries) =>
  card(
    latestOf("History", entries, EVENTS),
    table(
      ["Time", "Event", "Cause", "Key or node"],
      entries
        .slice(-EVENTS)
        .reverse()
        .map((entry) => [
          clock(entry.Time),
          entry.Kind,
          entry.Cause,
          entry.Key ? link("locks", entry.Key) : link("nodes", entry.Node),
        ]),
    ),
  );

export function session(view) {
  view.liveParts(
    [...HELD, `operator/journal?session=${encodeURIComponent(view.name)}`],
    (held, all, entries) => [
      once([held, all], () => sessionCards(view, held, all)),
      once([entries], () => eventsCard(entries ?? [])),
    ],
  );
}
