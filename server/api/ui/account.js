// Signing in and out. The token is kept in sessionStorage, so it lasts as long as the tab.

import { agent, callApi, currentToken, settings, sleep } from "./api.js";
import { discardDrafts } from "./editor.js";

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
  if (signedIn)
    learn("acl/token/self", (token) => {
      identity.textContent = token
        ? `Signed in as ${token.Description || "the token " + token.AccessorID}`
        : "The token is no longer valid";
      form.hidden = Boolean(token);
    });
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
      changed();
    }
  };
  signOut.onclick = () => {
    sessionStorage.removeItem("token");
    discardDrafts();
    changed();
  };
  // The button "Back" can restore a page from before the sign-out.
  addEventListener("pagehide", discardDrafts);
  addEventListener("pageshow", (event) => event.persisted && changed());
  showAccount();
}
