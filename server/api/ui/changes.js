// What all writes have in common: the question before them, and the report of their outcome.

import { callApi, escapePath } from "./api.js";
import { count, h } from "./parts.js";

const NAMED_KEYS = 10; // keys that the question about a directory names
const BATCH_KEYS = 32; // keys that one transaction deletes

/** Shows a question, and resolves to true if the user presses the button called `verb`. */
export function ask(question, verb, ...details) {
  const dialog = h("dialog", { "aria-label": question });
  // The second click of a double click on the page must not answer the question.
  const answer = (value) => ({ onclick: (event) => event.detail < 2 && dialog.close(value) });
  dialog.append(
    h("h2", question),
    h("div", details),
    h(
      "div.tools",
      h("button", { ...answer(""), autofocus: "" }, "Cancel"),
      h("button.danger", answer(verb), verb),
    ),
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === verb);
    };
  });
}

/** Asks for a line of text, and resolves to it, or to "" if the user cancels. */
export async function askForText(question, verb, value) {
  const field = h("input", { "aria-label": question, value, spellcheck: "false" });
  const answered = ask(question, verb, field);
  field.onkeydown = (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault(); // It would also press the button that gets the focus back.
    field.closest("dialog").close(verb);
  };
  field.closest("dialog").querySelector(".danger").className = "";
  field.focus();
  field.setSelectionRange(value.length, value.length);
  return (await answered) ? field.value : "";
}

// An outcome has a `state`, which is "running", "done", "failed" or "unknown", and a `text`.
export const running = (text) => ({ state: "running", text });
export const done = (text) => ({ state: "done", text });
export const failed = (text) => ({ state: "failed", text });
const STYLES = { running: "", done: ".done", failed: ".critical", unknown: ".warning" };
export const drawOutcome = (outcome) => outcome && h("span" + STYLES[outcome.state], outcome.text);

/** Sends a write once, and returns its outcome. `texts` has the sentences for `done`, for
 * `failed`, and for a `conflict` with the state of the store. */
export async function write(path, body, texts, method = "PUT") {
  const conflict = failed(`${texts.failed} ${texts.conflict}`);
  try {
    const { data, found } = await callApi(path, { method, body });
    return found && data !== false ? done(texts.done) : conflict;
  } catch (error) {
    if (error.status === 409 && !error.message.includes("Permission denied")) return conflict;
    if (error.status === 409) return failed(`${texts.failed} Permission denied.`);
    if (error.refused) return failed(`${texts.failed} ${error.message}`);
    const text = `The outcome is unknown. ${error.message} The request may still take effect.`;
    return { state: "unknown", text };
  }
}

/** Deletes all `entries` or none. Each must still exist with its ModifyIndex. This uses a
 * transaction, because the journal would take DELETE with ?cas for a holder that steps down. */
export function deleteEntries(entries, texts) {
  const operations = entries.flatMap(({ Key, ModifyIndex: Index }) =>
    ["check-index", "delete-cas"].map((Verb) => ({ KV: { Verb, Key, Index } })),
  );
  return write("txn", JSON.stringify(operations), texts);
}

/** Requests a server's review of a change from /v1/internal/ui/. Throws if there is none. */
export async function review(path, options) {
  const response = await callApi("internal/ui/" + path, options).catch((error) => {
    if (error.status !== 501) throw error;
  });
  // Status 404, as from Consul, must not pass for a review without objections.
  if (!response?.found) throw new Error("Upgrade the servers, which cannot check changes yet.");
  return response.data;
}

function askAboutDirectory(directory, entries) {
  const locked = entries.filter((entry) => entry.Locked).length;
  const clusters = [...new Set(entries.flatMap((entry) => entry.Cluster ?? []))];
  return ask(
    `Delete ${count(entries.length, "key")} below ${directory}?`,
    "Delete",
    clusters.length > 0 &&
      h(
        "p.warning",
        `These Patroni clusters lose their keys: ${clusters.join(", ")}. ` +
          "No member of them reports that it runs, but its PostgreSQL may still be running.",
      ),
    locked > 0 && h("p.warning", `This ends ${count(locked, "lock")}.`),
    h(
      "ul",
      entries.slice(0, NAMED_KEYS).map((entry) => h("li", entry.Key)),
      entries.length > NAMED_KEYS && h("li", `and ${entries.length - NAMED_KEYS} more`),
    ),
  );
}

/** Lists the keys below `directory`. Throws if one of them may belong to a running cluster. */
async function deletableKeys(directory) {
  const entries = await review(`directory/${escapePath(directory)}`);
  const used = entries.find((entry) => entry.Cluster && entry.Running !== false);
  if (!used) return entries;
  throw new Error(
    used.Running
      ? `${directory} holds keys of the running cluster ${used.Cluster}.`
      : `${directory} holds keys of the cluster ${used.Cluster}, which may be running. ` +
          "The token may not read its leader key.",
  );
}

/** Deletes the keys below `directory`, which ends with a slash, after a question. A key that is
 * created or changed after the question has counted the keys is kept. Calls `report` with the
 * progress, and returns the outcome. Throws as `deletableKeys` does. */
export async function deleteDirectory(directory, report) {
  const entries = await deletableKeys(directory);
  if (!entries.length)
    return failed("Nothing was deleted. No key or directory of this name is visible to the token.");
  if (!(await askAboutDirectory(directory, entries))) return undefined;
  // A cluster can start while the question is open, and need not change any of the counted keys.
  await deletableKeys(directory);
  const total = count(entries.length, "key");
  for (let at = 0; at < entries.length; at += BATCH_KEYS) {
    report(running(`Deleting… ${at} of ${total} so far.`));
    const outcome = await deleteEntries(entries.slice(at, at + BATCH_KEYS), {
      failed: at ? "The rest was not deleted." : "Nothing was deleted.",
      conflict: "Another client has modified or deleted one of the keys.",
    });
    if (outcome.state !== "done")
      return at ? { ...outcome, text: `Deleted ${at} of ${total}. ${outcome.text}` } : outcome;
  }
  return done(`Deleted ${total}.`);
}

/** Runs the attempts of one form, one at a time, and keeps the outcome of the latest. */
export class Attempts {
  outcome;
  onChange = () => {};

  get busy() {
    return this.outcome?.state === "running";
  }

  report = (outcome) => {
    this.outcome = outcome;
    this.onChange();
  };

  /** Returns the handler for a button. `action` returns its outcome, or undefined if the user has
   * canceled it. It may throw only before it writes, and `nothing` is the sentence for that. */
  handler(progress, nothing, action) {
    return async (event) => {
      if (this.busy || event.detail > 1) return;
      this.report(running(progress));
      this.report(await action().catch((error) => failed(`${nothing} ${error.message}`)));
    };
  }
}
