// The Keys and Sessions pages.

import { escapePath } from "./api.js";
import { Attempts, deleteDirectory, drawOutcome } from "./changes.js";
import { editorOf } from "./editor.js";
import { HELD } from "./locks.js";
import { card, clock, groupBy, h, holderOf, href, link, missing, table, textOf } from "./parts.js";

const writable = (name) => `internal/ui/writable/${escapePath(name)}`;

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
      ? h("a", { href: href("keys", name, { value: "" }) }, "(the directory's own value)")
      : link("keys", name, name.slice(directory.length));
  const attempts = new Attempts();
  const onclick = attempts.handler("Deleting…", "Nothing was deleted.", () =>
    deleteDirectory(directory, attempts.report),
  );
  attempts.onChange = () => view.redraw();
  view.search();
  view.live(
    [{ path }, ...HELD, { path: () => directory && writable(directory) }],
    (names, held, all, mayWrite) => {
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
          (name) => name.slice(directory.length),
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
    },
  );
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
  view.live([{ path, extend }, "session/list", writable(view.name)], (found, all, mayWrite) => {
    editor.show(found?.entries, mayWrite === true);
    if (!found) return missing("key");
    const [entry] = found.entries;
    return card(
      null,
      h(
        "p",
        entry
          ? `Modified at index ${entry.ModifyIndex}. Flags ${entry.Flags}. `
          : "This key does not exist. ",
        link("locks", view.name, "Lock history"),
      ),
      found.isDirectory && h("p", "There is a directory ", link("keys", view.name + "/"), "."),
      entry?.Session && h("p", "Held by ", holderLink(entry.Session, all)),
      entry && textOf(entry) === null && h("p", "The value is binary and is shown in base64."),
      !mayWrite && h("p", "Read-only: this token does not have permission to write the key."),
    );
  });
  view.root.append(editor.element);
}

function sessionTable(shown, held) {
  const locks = groupBy(held ?? [], (entry) => entry.Session);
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
      locks
        .get(one.ID)
        ?.slice(0, 20)
        .map((entry) => h("div", link("locks", entry.Key))),
    ]),
  );
}

export function sessions(view) {
  view.search();
  view.live(HELD, (held, all) =>
    card(
      null,
      view.found(
        all?.sort((a, b) => holderOf(a).localeCompare(holderOf(b))),
        (one) => `${one.ID} ${one.Name} ${one.Node}`,
        (shown) => sessionTable(shown, held),
      ),
    ),
  );
}

export function session(view) {
  view.live(
    [...HELD, `operator/journal?session=${encodeURIComponent(view.name)}`],
    (held, all, entries) => {
      const found = (all ?? []).filter((one) => one.ID === view.name);
      return [
        found.length ? card(null, sessionTable(found, held)) : missing("session"),
        card(
          "History",
          table(
            ["Time", "Event", "Cause", "Key or node"],
            (entries ?? [])
              .slice(-200)
              .reverse()
              .map((entry) => [
                clock(entry.Time),
                entry.Kind,
                entry.Cause,
                entry.Key ? link("locks", entry.Key) : link("nodes", entry.Node),
              ]),
          ),
        ),
      ];
    },
  );
}
