// The Keys and Sessions pages, including the value editor.

import { HELD } from "./locks.js";
import {
  callApi,
  card,
  clock,
  escapePath,
  groupBy,
  h,
  holderOf,
  href,
  link,
  table,
  textOf,
} from "./parts.js";

function holderLink(id, all) {
  const found = id && all?.find((one) => one.ID === id);
  return id && link("sessions", id, found ? `${holderOf(found)} on ${found.Node}` : id);
}

/** Draws a link to each folder above a key or a folder. */
const breadcrumbs = (name) =>
  h(
    "p.breadcrumbs",
    link("keys", "", "Keys"),
    [...name.matchAll(/([^/]*)\/(?!$)/g)].map((part) => [
      " / ",
      link("keys", name.slice(0, part.index) + part[0], part[1]),
    ]),
  );

/** Lists one folder. A search also covers the folders below it. */
export function keys(view) {
  const folder = view.name;
  const path = () => `kv/${escapePath(folder)}?keys${view.query.get("q") ? "" : "&separator=/"}`;
  // A key can have the name of its folder.
  const entryLink = (name) =>
    name === folder
      ? h("a", { href: href("keys", name, { value: "" }) }, "(the folder's own value)")
      : link("keys", name, name.slice(folder.length));
  view.search();
  view.live([{ path }, ...HELD], (names, held, all) => {
    const holders = new Map((held ?? []).map((entry) => [entry.Key, entry.Session]));
    const typed = folder + (view.query.get("q") ?? "");
    return card(
      null,
      view.found(
        names?.sort((a, b) => b.endsWith("/") - a.endsWith("/")),
        (name) => name.slice(folder.length),
        (shown) =>
          table(
            ["Key", "Held by"],
            shown.map((name) => [entryLink(name), holderLink(holders.get(name), all)]),
          ),
      ),
      typed !== folder &&
        !names?.includes(typed) &&
        h("p", link("keys", typed, `Open “${typed}” as a new key`)),
    );
  });
}

/** Shows a folder or a key. */
export function key(view) {
  view.root.append(breadcrumbs(view.name));
  if (view.name.endsWith("/") && !view.query.has("value")) keys(view);
  else edit(view);
}

function edit(view) {
  const path = escapePath(view.name);
  const editor = h("textarea", { "aria-label": "Value", spellcheck: "false", readonly: "" });
  const outcome = h("p", { role: "status" });
  const buttons = h(
    "div.tools",
    { hidden: "" },
    h("button", { onclick: save }, "Save"),
    h("button", { onclick: () => load(latest) }, "Discard changes"),
    h("button", { onclick: remove }, "Delete"),
  );
  // The entry that was loaded into the editor, and the newest entry from the server.
  let base, latest;
  let loaded = "";
  let writable = false;

  function load(entry) {
    const text = textOf(entry);
    base = entry;
    editor.value = text ?? entry.Value;
    loaded = editor.value;
    // A textarea would corrupt binary data or carriage returns.
    editor.readOnly = !writable || loaded !== text;
  }

  /** Shows the outcome of a write. Every write uses check-and-set with the index of `base`, so it
   * cannot overwrite a concurrent change. */
  async function write(done, request) {
    outcome.textContent = await request
      .then(
        (response) => response.data,
        (error) => (error.status === 409 ? false : error),
      )
      .then(async (result) => {
        if (result instanceof Error) return `The request failed: ${result.message}`;
        if (result === false)
          return (
            "Nothing was written because another client has modified the key. " +
            "Click “Discard changes” to load the current value."
          );
        loaded = editor.value;
        await view.refresh();
        return done;
      });
  }

  function save() {
    if (editor.readOnly)
      outcome.textContent =
        "This value is not plain text and cannot be edited here. Use proconsul kv put instead.";
    else if (!latest.Session || confirm("A session holds this key. Save anyway?")) {
      write(
        "Saved.",
        callApi(`kv/${path}?cas=${base.ModifyIndex}&flags=${base.Flags}`, {
          method: "PUT",
          body: editor.value,
        }),
      );
    }
  }

  // Use a transaction, because the journal would interpret DELETE with ?cas as the lock holder
  // stepping down.
  function remove() {
    if (
      confirm(
        latest.Session
          ? `${view.name} is a lock. Deleting it may demote a primary. Delete it?`
          : `Delete ${view.name}?`,
      )
    ) {
      write(
        "Deleted.",
        callApi("txn", {
          method: "PUT",
          body: JSON.stringify([
            { KV: { Verb: "delete-cas", Key: view.name, Index: base.ModifyIndex } },
          ]),
        }),
      );
    }
  }

  view.live([`kv/${path}`, "session/list", `internal/ui/writable/${path}`], (entries, all, may) => {
    const changed = writable !== (may === true);
    latest = entries?.[0] ?? { ModifyIndex: 0, Flags: "0" };
    writable = may === true;
    buttons.hidden = !writable;
    if (editor.value === loaded && (changed || base?.ModifyIndex !== latest.ModifyIndex))
      load(latest);
    return (
      entries &&
      card(
        null,
        h(
          "p",
          latest.Key
            ? `Modified at index ${latest.ModifyIndex}. Flags ${latest.Flags}. `
            : "This key does not exist. ",
          link("locks", view.name, "Lock history"),
        ),
        latest.Session && h("p", "Held by ", holderLink(latest.Session, all)),
        textOf(latest) === null && h("p", "The value is binary and is shown in base64."),
        !writable && h("p", "Read-only: this token does not have permission to write the key."),
      )
    );
  });
  view.root.append(card(null, editor, buttons, outcome));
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
        card(
          null,
          found.length ? sessionTable(found, held) : "This session does not exist or has ended.",
        ),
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
