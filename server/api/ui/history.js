// The earlier values of a cluster's keys `config` and `initialize`.

import { escapePath } from "./api.js";
import { drawChange } from "./diff.js";
import { card, clock, h, valueOf } from "./parts.js";

export const historyPath = (key) => `operator/key-history/${escapePath(key)}`;

/** Returns a version in the form of a KV entry. */
export const entryOf = (Key, version) => (version?.Deleted || !version ? {} : { Key, ...version });

/** Returns the source for a key's history. It compares the values once, and not for each redraw. */
export const historyOf = (key) => ({
  path: () => /\/(config|initialize)$/.test(key) && historyPath(key),
  optional: true,
  paced: true,
  take(history) {
    history?.Versions?.forEach((version, at, all) => {
      const older = all[at + 1];
      const [before, after] = [older, version].map((one) => valueOf(entryOf(key, one)));
      if (version.TooLarge) version.change = h("p", "This value was too large to be kept.");
      else if (version.Deleted) version.change = h("p", "The key was deleted.");
      else if (older && !older.TooLarge) version.change = drawChange(before, after);
      else version.change = h("details", h("summary", "Value"), h("code", after));
    });
    return history;
  },
});

function drawVersion(history, version, editor) {
  const { Version, Time, Agent, Address, Token, Deleted, TooLarge, change } = version;
  const present = version === history.Versions[0];
  const onclick = editor && editor.restorer(history, version);
  return h(
    "article.event",
    Time ? clock(Time) : h("small", "Before the history began"),
    h(
      "div",
      h(
        "p",
        h("strong", `Version ${Version}`),
        present && " (current)",
        (Agent || Address) && ` from ${Agent || Address}`,
        Token && ` with the token “${Token}”`,
        " ",
        onclick &&
          !(present || Deleted || TooLarge) &&
          // With these attributes, a redraw replaces the handler if its arguments have changed.
          h(
            "button",
            { onclick, "data-path": Version, "data-index": history.ModifyIndex },
            "Restore",
          ),
      ),
      change.cloneNode(true),
    ),
  );
}

/** Draws the response for `historyOf`. `editor` is false if the token may not write the key. */
export const historyCard = (history, editor) =>
  history?.Versions?.length > 0 &&
  card(
    "History of the value",
    history.Versions.map((version) => drawVersion(history, version, editor)),
    editor &&
      history.Versions.length > 1 &&
      h("p", h("button", { onclick: editor.eraser }, "Erase history")),
  );
