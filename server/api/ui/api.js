// Requests to the agent, and what their failures mean.

export const TIMEOUT_MS = 15000;
/** A response is overdue after this time. A server without a leader withdraws its verdict then. */
export const OVERDUE_MS = 7000;
const PROBE_MS = 2000;
// A browser opens six connections to a host. Two stay free for the probe and the status, so that
// requests which wait for the servers neither make the agent seem silent nor hide the reason.
const REQUESTS_MAX = 4;

export const settings = await (await fetch("settings.json")).json();
/** The datacenter that the page shows. It is part of the URL, so that a shared link shows the same
 * one. */
export const datacenter = new URLSearchParams(location.search).get("dc") || settings.Datacenter;

/** The agent that serves the page. `name` is known only if the token may read it. `silentSince` is
 * when the first unanswered probe began, or 0 if the agent responds. */
export const agent = { name: "", respondedAt: Date.now(), silentSince: 0 };

export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
export const escapePath = (name) => name.split("/").map(encodeURIComponent).join("/");
export const currentToken = () => sessionStorage.getItem("token");
/** Returns a string literal for a filter, which knows neither \" nor a leading slash as text. */
export function quoted(text) {
  const escape = (letter) => encodeURIComponent(letter).replace("%", "\\x");
  return `"${text.toWellFormed().replace(/["\\/\n]/g, escape)}"`;
}

const zones = new Intl.DateTimeFormat("en", { timeZoneName: "longOffset" });
/** Formats a time in the browser's zone, as in "2026-01-31 13:00:00 UTC+01:00". */
export function localTime(time) {
  const date = new Date(time);
  const offset = isNaN(date) ? "" : zones.format(date).replace(/.*GMT(\+00:00)?/, "");
  // The Swedish locale formats dates as in ISO 8601.
  return `${date.toLocaleString("sv")} UTC${offset}`;
}

const SENTENCES = /^(Summary|Advice|Text|Detail|Description|Reason|Evidence)$/;
const UTC_TIME = /(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d)(?:\.\d+)?(?:Z| UTC)/g;
/** A reviver for JSON.parse that converts the times in a server's sentences. */
function withLocalTimes(name, value) {
  if (!SENTENCES.test(name)) return value;
  if (Array.isArray(value)) return value.map((line) => withLocalTimes(name, line));
  return value?.replace?.(UTC_TIME, (_, day, time) => localTime(`${day}T${time}Z`)) ?? value;
}

let skewMs = 0;
/** Returns the current time corrected for clock skew, so that it can be compared with journal
 * timestamps. */
export const now = () => Date.now() + skewMs;

/** A failed request. The message is a sentence for the user. `status` is 0 without a response. */
export class RequestError extends Error {
  constructor(message, status) {
    super(/[.?]$/.test(message) ? message : message + ".");
    this.status = status;
  }

  /** True if the request has certainly had no effect. A write can succeed despite a status 500. */
  get refused() {
    return this.status >= 300 && this.status < 500;
  }

  /** True if the token is valid, but lacks a permission. */
  get forbidden() {
    return this.status === 403 && this.message.startsWith("Permission denied");
  }
}

const UNKNOWN_TOKEN =
  "The servers do not know this token (ACL not found). It may be mistyped, revoked or expired, " +
  "or it may be an accessor ID instead of the secret.";

/** Fetches `url` from the agent, and returns the response with its `text`. Throws a RequestError
 * unless the status is a success or 404. */
export async function request(url, { timeoutMs = TIMEOUT_MS, signal, ...options } = {}) {
  const signals = [AbortSignal.timeout(timeoutMs), signal].filter(Boolean);
  let response, text;
  try {
    // The API redirects a name such as "a//b" to "a/b", which is another object.
    const fixed = { cache: "no-store", redirect: "manual", signal: AbortSignal.any(signals) };
    response = await fetch(url, { ...options, ...fixed });
    text = await response.text();
  } catch (error) {
    throw new RequestError(
      error.name === "TimeoutError"
        ? `No response has arrived within ${timeoutMs / 1000} s.`
        : "The connection to the agent has failed.",
      0,
    );
  }
  Object.assign(agent, { respondedAt: Date.now(), silentSince: 0 });
  if (response.type === "opaqueredirect")
    throw new RequestError(
      "The API does not accept this name, because it has a leading or a repeated slash.",
      301,
    );
  if (response.status === 403 && text.includes("ACL not found")) {
    dispatchEvent(
      new CustomEvent("token-unknown", { detail: options.headers?.["X-Consul-Token"] }),
    );
    throw new RequestError(UNKNOWN_TOKEN, 403);
  }
  if (!response.ok && response.status !== 404)
    throw new RequestError(text.trim() || `Status ${response.status}`, response.status);
  return { ok: response.ok, headers: response.headers, text };
}

let running = 0;
const waiting = [];

/** Calls `send` once fewer than REQUESTS_MAX calls are running. */
async function inTurn(send) {
  if (running < REQUESTS_MAX) running++;
  else await new Promise((resume) => waiting.push(resume));
  try {
    return await send();
  } finally {
    if (waiting.length) waiting.shift()();
    else running--;
  }
}

/** Requests /v1/`path`. `options` are those of `request`, and may replace the datacenter `where`
 * and the `token`. An `urgent` request does not wait for a turn. A 404 response is not `found`,
 * and yields an empty array as `data`. */
export async function callApi(
  path,
  {
    where = datacenter,
    token = currentToken(),
    timeoutMs = TIMEOUT_MS,
    signal,
    urgent,
    ...options
  } = {},
) {
  if (where !== settings.Datacenter)
    path += `${path.includes("?") ? "&" : "?"}dc=${encodeURIComponent(where)}`;
  // The time limit includes the wait for a turn.
  const signals = [AbortSignal.timeout(timeoutMs), signal].filter(Boolean);
  const send = () =>
    request("/v1/" + path, {
      ...options,
      headers: token ? { "X-Consul-Token": token } : {},
      timeoutMs,
      signal: AbortSignal.any(signals),
    });
  const { ok, headers, text } = await (urgent ? send() : inTurn(send));
  const skew = Date.parse(headers.get("Date")) + 500 - Date.now();
  skewMs = Math.abs(skew) > 2000 ? skew : 0;
  // Parse a key's Flags as a string, because a JavaScript number cannot hold 64 bits. In other
  // responses, clients choose the names of some members.
  const json = path.startsWith("kv/") ? text.replace(/"Flags": ?(\d+)/g, '"Flags":"$1"') : text;
  return {
    data: ok ? JSON.parse(json, path.startsWith("operator/") ? withLocalTimes : undefined) : [],
    found: ok,
    bytes: text.length,
    ageMs: Number(headers.get("X-Consul-LastContact")),
    filtered: headers.has("X-Consul-Results-Filtered-By-ACLs"),
    leaderless: headers.get("X-Consul-KnownLeader") === "false",
  };
}

/** Keeps `agent.silentSince` current. The probe is a file that the agent serves without a server,
 * so a silent agent is not confused with silent servers. */
export async function watchAgent() {
  for (;;) {
    const begun = Date.now();
    if (!document.hidden && begun - agent.respondedAt >= PROBE_MS)
      await request("settings.json", { timeoutMs: OVERDUE_MS }).catch(() => {
        if (agent.respondedAt < begun) agent.silentSince ||= begun;
      });
    await sleep(PROBE_MS / 2);
  }
}
