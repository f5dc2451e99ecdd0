// Signing in and out. The token is kept in sessionStorage, so it lasts as long as the tab.

import { agent, callApi, currentToken, settings, sleep } from "./api.js";
import { ask } from "./changes.js";
import { discardDrafts, unsaved } from "./editor.js";
import { h } from "./parts.js";

const RETRY_MS = 3000;
const [form, field, account, identity, signOut, notice] = [
  "login",
  "token",
  "account",
  "identity",
  "sign-out",
  "login-notice",
].map((id) => document.getElementById(id));

/** Returns what `path` says in the agent's own datacenter, with or without a leader. */
const read = async (path, token) =>
  (await callApi(path + "?stale", { token, where: settings.Datacenter })).data;

/** Calls `show` with the response for `path`, and tries until one arrives. A denial gives null. */
async function learn(path, show) {
  const token = currentToken();
  while (token === currentToken()) {
    const data = await read(path, token).catch((error) =>
      error.status === 403 ? null : undefined,
    );
    if (data !== undefined && token === currentToken()) return show(data);
    await sleep(RETRY_MS);
  }
}

/** Shows either who is signed in, or the form. */
function showAccount() {
  const signedIn = Boolean(currentToken());
  account.hidden = !signedIn;
  form.hidden = signedIn || !settings.ACLs;
  identity.textContent = "Signed in";
  learn("agent/self", (self) => (agent.name = self?.Config?.NodeName ?? agent.name));
  if (signedIn) identify();
}

const identify = () =>
  learn("acl/token/self", (token) => {
    if (!token) return offerSignIn();
    const name = token.Description || `the token ${token.AccessorID}`;
    identity.textContent = `Signed in as ${name}`;
    form.hidden = true;
  });

let recheck;
/** Shows the form for an invalid token. Unlike a sign-out, a new token keeps unsaved text. */
function offerSignIn() {
  identity.textContent = "The token is no longer valid";
  form.hidden = false;
  // Servers that are starting may not know a valid token yet.
  recheck ??= setTimeout(() => {
    recheck = undefined;
    if (currentToken()) identify();
  }, RETRY_MS);
}

/** Returns true unless the user prefers to keep unsaved text. */
async function maySignOut() {
  const names = unsaved().map((editor) => h("li", editor.name));
  const advice = h(
    "p",
    "To keep it, cancel. You can then enter another token without signing out.",
  );
  return (
    !names.length ||
    ask("Sign out, and discard the unsaved text?", "Sign out", h("ul", names), advice)
  );
}

/** Returns why `token` cannot be used, or "". */
async function objectionTo(token) {
  // A header cannot carry other characters.
  if (!/^[ -~]+$/.test(token))
    return "That is not a token. Paste the contents of a file such as monitoring.token.";
  // A token that the servers cannot check now is accepted, because it is needed most in an outage.
  return read("acl/token/self", token).then(
    () => "",
    (error) => (error.refused ? error.message : ""),
  );
}

/** Sets up the form and the button. `onChange` is called after the token has changed. */
export function startAccount(onChange) {
  const changed = () => {
    field.value = notice.textContent = "";
    showAccount();
    onChange();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    const token = field.value.trim();
    notice.textContent = "Checking the token…";
    const objection = await objectionTo(token);
    if (objection) notice.textContent = `Not signed in. ${objection}`;
    else {
      sessionStorage.setItem("token", token);
      discardDrafts(unsaved());
      changed();
    }
  };
  signOut.onclick = async () => {
    form.hidden = false;
    if (!(await maySignOut())) return;
    sessionStorage.removeItem("token");
    discardDrafts();
    changed();
  };
  addEventListener("token-unknown", ({ detail }) => detail === currentToken() && offerSignIn());
  // The button "Back" can restore a page from before the sign-out.
  addEventListener("pagehide", () => discardDrafts());
  addEventListener("pageshow", (event) => event.persisted && changed());
  showAccount();
}
