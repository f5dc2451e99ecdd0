// The editor of a key's value. Unsaved text outlasts its page, but is kept only in memory, because
// it may be a secret.

import { callApi, escapePath } from "./api.js";
import {
  Attempts,
  ask,
  deleteDirectory,
  deleteEntries,
  done,
  drawOutcome,
  failed,
  review,
  write,
} from "./changes.js";
import { drawChange } from "./diff.js";
import { entryOf, historyPath } from "./history.js";
import { bytesOf, card, h, href, patch, textOf, valueOf } from "./parts.js";

const ABSENT = { ModifyIndex: 0, Flags: "0" };
const NOT_SAVED = "Nothing was saved.";
const NOT_DELETED = "Nothing was deleted.";
const NOT_RESTORED = "Nothing was restored.";
const CONFLICT = "Another client has modified the key.";
const SUPERSEDED = { state: "unknown", text: "Another client has modified the key after you." };

const editors = new Map(); // by the name of the key

export const unsaved = () => [...editors.values()].filter((editor) => editor.dirty);

function showUnsaved() {
  const links = unsaved().map(({ name }) => [
    " ",
    h("a", { href: href("keys", name, name.endsWith("/") && { value: "" }) }, name),
  ]);
  document
    .getElementById("drafts")
    .replaceChildren(...(links.length ? [h("span", "Unsaved text:", links)] : []));
}

addEventListener("beforeunload", (event) => unsaved().length && event.preventDefault());

/** Forgets all values, also those for "Undo", apart from the editors that are `kept`. */
export function discardDrafts(kept = []) {
  for (const [name, editor] of editors) if (!kept.includes(editor)) editors.delete(name);
  showUnsaved();
}

/** Returns the editor of a key, with the text and the attempt that it had when it was last seen. */
export function editorOf(name) {
  for (const [other, editor] of editors) if (editor.idle) editors.delete(other);
  if (!editors.has(name)) editors.set(name, new Editor(name));
  return editors.get(name);
}

/** Every write uses check-and-set with the index of the entry from which the text was made, so it
 * cannot overwrite a concurrent change. */
class Editor {
  #base; // that entry
  #latest; // the newest entry from the server
  #clean = ""; // the text that needs no saving
  #sent; // the text of a write that may have happened, until #base is its entry
  #deletedIndex; // the ModifyIndex of the entry that the editor has deleted
  #plain = true;
  // The last change that was sent: the entry `before` it, the value `after` it, whether a response
  // has `shown` that value, and whether it is `undoable`.
  #change;
  #attempts = new Attempts();
  #status = h("p", { role: "status" });
  #choices = h("div");
  #text = h("textarea", { "aria-label": "Value", spellcheck: "false", autocomplete: "off" });
  #buttons;
  /** Is called when an attempt has ended. */
  onOutcome = () => {};

  constructor(name) {
    const attempts = this.#attempts;
    const button = (label, onclick) => h("button", { onclick }, label);
    this.name = name;
    this.#buttons = h(
      "div.tools",
      button(
        "Save",
        attempts.handler("Saving…", NOT_SAVED, () => this.#save()),
      ),
      button("Discard changes", () => this.#discard()),
      button(
        "Delete",
        attempts.handler("Deleting…", NOT_DELETED, () => this.#delete()),
      ),
    );
    this.element = card(null, this.#text, this.#buttons, this.#status, this.#choices);
    this.element.hidden = true;
    this.#text.oninput = () =>
      attempts.outcome?.state === "done" ? attempts.report(undefined) : showUnsaved();
    this.eraser = attempts.handler("Erasing…", "Nothing was erased.", () => this.#erase());
    attempts.onChange = () => {
      const { outcome, busy } = attempts;
      this.#draw();
      for (const one of this.#buttons.children) one.ariaDisabled = busy;
      showUnsaved();
      if (outcome && !busy) this.onOutcome();
    };
  }

  get dirty() {
    return this.#text.value !== this.#clean;
  }

  /** True if nothing is lost with the editor. */
  get idle() {
    return (
      !this.dirty &&
      !this.#change?.undoable &&
      [undefined, "done", "failed"].includes(this.#attempts.outcome?.state)
    );
  }

  /** Shows the server's response for the key, which is null if the token may not read it. */
  show(entries, writable) {
    if (entries) this.#follow(entries[0] ?? ABSENT);
    this.element.hidden = !entries && !this.dirty;
    this.#buttons.hidden = !writable && !this.dirty;
    this.#text.readOnly = !writable || !this.#plain;
    this.#draw();
  }

  /** Returns true if another client has replaced the result of the last change. */
  #isSuperseded() {
    const change = this.#change;
    if (!change) return false;
    const stands = valueOf(this.#latest) === change.after;
    change.shown ||= stands;
    return !stands && (change.shown || this.#latest.ModifyIndex !== change.before.ModifyIndex);
  }

  /** Draws the outcome of the last attempt, and the ways to go on from it. */
  #draw() {
    const attempts = this.#attempts;
    const superseded = this.#isSuperseded();
    const succeeded = attempts.outcome?.state === "done";
    const outcome = succeeded && superseded ? SUPERSEDED : attempts.outcome;
    const more = succeeded && this.dirty && " Your later changes are not saved.";
    const undo = attempts.handler("Undoing…", NOT_RESTORED, () => this.#undo());
    const conflicts = this.dirty && this.#latest?.ModifyIndex !== this.#base?.ModifyIndex;
    patch(this.#status, h("p", h("span", drawOutcome(outcome), more)));
    patch(
      this.#choices,
      h(
        "div",
        h(
          "p",
          this.#change?.undoable &&
            this.#change.shown &&
            !superseded &&
            h("button", { onclick: undo }, "Undo"),
        ),
        conflicts && this.#drawConflict(this.#latest),
      ),
    );
  }

  /** Draws another client's entry beside the unsaved text. The button replaces only that entry. */
  #drawConflict(theirs) {
    const onclick = this.#attempts.handler("Saving…", NOT_SAVED, () => this.#save(theirs));
    return h(
      "div.conflict",
      h("p", h("strong.warning", "The key has changed since you began to edit it.")),
      drawChange(valueOf(theirs), this.#text.value, ["Current value", "Your text"]),
      h(
        "p",
        h("button", { onclick, "data-index": theirs.ModifyIndex }, "Replace it with your text"),
      ),
    );
  }

  #load(entry) {
    const text = textOf(entry);
    this.#base = entry;
    this.#sent = undefined;
    this.#text.value = text ?? entry.Value;
    this.#clean = this.#text.value;
    // A textarea would corrupt binary data or carriage returns.
    this.#plain = this.#clean === text;
  }

  /** Recognizes the editor's own write in `entry`, and returns true if it is another's. */
  #isForeign(entry) {
    this.#latest = entry;
    if (entry.ModifyIndex > this.#base?.ModifyIndex && textOf(entry) === this.#sent) {
      [this.#base, this.#clean, this.#sent] = [entry, this.#sent, undefined];
      if (this.#attempts.outcome?.state === "unknown") this.#attempts.report(done("Saved."));
    }
    return entry.ModifyIndex !== this.#base?.ModifyIndex;
  }

  #follow(entry) {
    // A stale read can be older than the editor's own read or write.
    if (entry.Key && entry.ModifyIndex < this.#latest?.ModifyIndex) return;
    if (entry.Key && entry.ModifyIndex === this.#deletedIndex) return;
    if (this.#isForeign(entry) && !this.dirty && !this.#attempts.busy) this.#load(entry);
  }

  #discard() {
    if (this.#attempts.busy) return;
    this.#load(this.#latest);
    this.#attempts.report(undefined);
  }

  /** Reads the key from the leader, and returns true if another client has changed it. */
  async #reload() {
    const { data } = await callApi(`kv/${escapePath(this.name)}`);
    return this.#isForeign(data[0] ?? ABSENT);
  }

  /** Has a server review the change of the entry `before` to the text `after`, which is undefined
   * for a deletion. Returns the change if it may proceed, and throws a refusal. `restored` is the
   * earlier entry from which the text comes, if it does. */
  async #approve(verb, before, after, restored) {
    const deletes = after === undefined;
    const query = [deletes && "delete", restored && "undo"].filter(Boolean).join("&");
    const {
      Cluster,
      Refusal,
      Effects = [],
    } = await review(`review/${escapePath(this.name)}?${query}`, {
      method: "POST",
      body: restored?.Key ? bytesOf(restored) : after,
    });
    if (editors.get(this.name) !== this) return false; // The user has signed out meanwhile.
    if (Refusal) throw new Error(Refusal);
    const ordinary = !Cluster && !before.Session;
    const change = { before, after, undoable: ordinary && !restored };
    if (ordinary && !deletes && !restored?.Version) return change;
    const agreed = await ask(
      `${verb} ${this.name}?`,
      verb,
      Cluster && h("p", `This key belongs to the Patroni cluster ${Cluster}.`),
      Effects.map((effect) => h("p", h("strong.warning", effect.Summary))),
      before.Session && h("p", "A session holds this key."),
      drawChange(valueOf(before), after),
    );
    return agreed && change;
  }

  /** Makes an approved change with check-and-set, and returns its outcome. */
  async #apply(change, texts, body, flags = change.before.Flags) {
    const { before, after } = change;
    const path = `kv/${escapePath(this.name)}?cas=${before.ModifyIndex}&flags=${flags}`;
    texts = { ...texts, conflict: CONFLICT };
    const outcome = await (after === undefined
      ? deleteEntries([before], texts)
      : write(path, body, texts));
    if (outcome.state !== "failed") this.#change = change;
    if (outcome.state === "done" && after === undefined) {
      this.#deletedIndex = before.ModifyIndex;
      this.#base = this.#latest = ABSENT;
      if (!this.dirty) this.#load(ABSENT);
    }
    return outcome;
  }

  /** Saves the text. It may replace another client's entry only if that is `accepted`. */
  async #save(accepted) {
    const text = this.#text.value;
    if (!this.#plain)
      return failed("This value is not plain text. Use proconsul kv put to change it.");
    if ((await this.#reload()) && this.#latest.ModifyIndex !== accepted?.ModifyIndex)
      throw new Error(CONFLICT);
    const before = this.#latest;
    if (text === valueOf(before)) {
      [this.#base, this.#clean] = [before, text];
      if (this.#isSuperseded()) this.#change = undefined;
      return done("The key already has this value.");
    }
    const change = await this.#approve("Save", before, text);
    if (!change) return undefined;
    [this.#base, this.#sent] = [before, text];
    const outcome = await this.#apply(change, { done: "Saved.", failed: NOT_SAVED }, text);
    if (outcome.state === "done") this.#clean = text;
    return outcome;
  }

  async #delete() {
    if (await this.#reload()) throw new Error(CONFLICT);
    if (!this.#base.Key) {
      this.#change = undefined;
      return deleteDirectory(this.name.replace(/\/?$/, "/"), this.#attempts.report);
    }
    const change = await this.#approve("Delete", this.#base);
    return change ? this.#apply(change, { done: "Deleted.", failed: NOT_DELETED }) : undefined;
  }

  /** Replaces the entry `before` with an `earlier` one. */
  async #restore(verb, before, earlier) {
    const change = await this.#approve(verb, before, valueOf(earlier), earlier);
    if (!change) return undefined;
    const texts = { done: "Restored.", failed: NOT_RESTORED };
    return this.#apply(change, texts, bytesOf(earlier), earlier.Flags);
  }

  async #undo() {
    const { before, after } = this.#change;
    await this.#reload();
    if (valueOf(this.#latest) !== after) throw new Error(CONFLICT);
    return this.#restore("Undo", this.#latest, before);
  }

  /** Returns the handler that restores a version, unless the key has changed since `history`. */
  restorer(history, version) {
    return this.#attempts.handler("Restoring…", NOT_RESTORED, async () => {
      this.#status.scrollIntoView({ block: "nearest" });
      await this.#reload();
      if (this.#latest.ModifyIndex !== history.ModifyIndex) throw new Error(CONFLICT);
      return this.#restore("Restore", this.#latest, entryOf(this.name, version));
    });
  }

  async #erase() {
    const loss = h(
      "p",
      "Only the current value is kept. The earlier ones cannot be restored afterwards.",
    );
    if (!(await ask(`Erase the history of ${this.name}?`, "Erase", loss))) return undefined;
    this.#change = undefined;
    const texts = { done: "The history is erased.", failed: "Nothing was erased.", conflict: "" };
    return write(historyPath(this.name), undefined, texts, "DELETE");
  }
}
