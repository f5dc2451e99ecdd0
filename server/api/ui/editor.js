// The editor of a key's value. Unsaved text outlasts its page, but is kept only in memory, because
// it may be a secret.

import { callApi, escapePath } from "./api.js";
import {
  Attempts,
  ask,
  deleteDirectory,
  deleteEntries,
  done,
  drawChange,
  drawOutcome,
  failed,
  review,
  write,
} from "./changes.js";
import { card, h, href, textOf } from "./parts.js";

const ABSENT = { ModifyIndex: 0, Flags: "0" };
const NOT_SAVED = "Nothing was saved.";
const NOT_DELETED = "Nothing was deleted.";
const CONFLICT =
  "Another client has modified the key. Click “Discard changes” to load the current value.";

const editors = new Map(); // by the name of the key

const unsaved = () => [...editors.values()].filter((editor) => editor.dirty);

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

export function discardDrafts() {
  editors.clear();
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
  #plain = true;
  #attempts = new Attempts();
  #status = h("p", { role: "status" });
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
    this.element = card(null, this.#text, this.#buttons, this.#status);
    this.element.hidden = true;
    this.#text.oninput = () =>
      attempts.outcome?.state === "done" ? attempts.report(undefined) : showUnsaved();
    attempts.onChange = () => {
      const { outcome, busy } = attempts;
      const more = outcome?.state === "done" && this.dirty && " Your later changes are not saved.";
      this.#status.replaceChildren(h("span", drawOutcome(outcome), more));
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
    return !this.dirty && [undefined, "done", "failed"].includes(this.#attempts.outcome?.state);
  }

  /** Shows the server's response for the key, which is null if the token may not read it. */
  show(entries, writable) {
    if (entries) this.#follow(entries[0] ?? ABSENT);
    this.element.hidden = !entries && !this.dirty;
    this.#buttons.hidden = !writable && !this.dirty;
    this.#text.readOnly = !writable || !this.#plain;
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
    // A stale read can be older than the editor's own write.
    if (entry.Key && entry.ModifyIndex < this.#base?.ModifyIndex) return;
    if (this.#isForeign(entry) && !this.dirty && !this.#attempts.busy) this.#load(entry);
  }

  #discard() {
    if (this.#attempts.busy) return;
    this.#load(this.#latest);
    this.#attempts.report(undefined);
  }

  /** Reads the key from the leader, and throws if another client has changed it. */
  async #checkUnchanged() {
    const { data } = await callApi(`kv/${escapePath(this.name)}`);
    if (this.#isForeign(data[0] ?? ABSENT)) throw new Error(CONFLICT);
  }

  /** Has a server review the change, and returns true if it may proceed. Throws a refusal. `after`
   * is undefined for a deletion. */
  async #approve(verb, after) {
    const deletes = after === undefined;
    const path = `review/${escapePath(this.name)}${deletes ? "?delete" : ""}`;
    const { Cluster, Refusal, Effects = [] } = await review(path, { method: "POST", body: after });
    const { Key, Session } = this.#latest;
    if (editors.get(this.name) !== this) return false; // The user has signed out meanwhile.
    if (Refusal) throw new Error(Refusal);
    if (!deletes && !Cluster && !Session) return true;
    return ask(
      `${verb} ${this.name}?`,
      verb,
      Cluster && h("p", `This key belongs to the Patroni cluster ${Cluster}.`),
      Effects.map((effect) => h("p", h("strong.warning", effect.Summary))),
      Session && h("p", "A session holds this key."),
      drawChange(Key && (textOf(this.#latest) ?? this.#latest.Value), after),
    );
  }

  async #save() {
    const text = this.#text.value;
    if (!this.#plain)
      return failed("This value is not plain text. Use proconsul kv put to change it.");
    await this.#checkUnchanged();
    const { Key, ModifyIndex, Flags } = this.#latest;
    if (Key && text === textOf(this.#latest)) return done("The key already has this value.");
    if (!(await this.#approve("Save", text))) return undefined;
    this.#sent = text;
    const outcome = await write(
      `kv/${escapePath(this.name)}?cas=${ModifyIndex}&flags=${Flags}`,
      text,
      { done: "Saved.", failed: NOT_SAVED, conflict: CONFLICT },
    );
    if (outcome.state === "done") this.#clean = text;
    return outcome;
  }

  async #delete() {
    await this.#checkUnchanged();
    const entry = this.#base;
    if (!entry.Key) return deleteDirectory(this.name.replace(/\/?$/, "/"), this.#attempts.report);
    if (!(await this.#approve("Delete"))) return undefined;
    const texts = { done: "Deleted.", failed: NOT_DELETED, conflict: CONFLICT };
    const outcome = await deleteEntries([entry], texts);
    if (outcome.state === "done") this.#base = ABSENT;
    if (outcome.state === "done" && !this.dirty) this.#load(ABSENT);
    return outcome;
  }
}
