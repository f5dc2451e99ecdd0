// What `proconsul status` says while the servers are unreachable or have no leader. Every page
// shows it.

import { OVERDUE_MS, callApi, datacenter, request, settings } from "./api.js";
import { card, causesOf, h, problem, state } from "./parts.js";

const local = async (path) => (await callApi(path, { urgent: true, timeoutMs: OVERDUE_MS })).data;

async function serversInGossip() {
  if (datacenter !== settings.Datacenter) return [];
  const members = await local("agent/members").catch(() => []);
  return members.filter((one) => one.Tags?.role === "consul");
}

/** Asks the agent what a failed request for the status means. Returns undefined for a mere denial,
 * and throws if the agent is silent. */
async function diagnose(error) {
  if (error.status === 403) {
    const Advice = await local("status/bootstrap");
    return Advice.length ? { Reason: "the servers have not bootstrapped yet", Advice } : undefined;
  }
  const query = new URLSearchParams({ error: error.status ? error.message : "" });
  const { text } = await request("advice.json?" + query, { timeoutMs: OVERDUE_MS });
  const { Reason, Advice } = JSON.parse(text);
  return { Reason: Reason || error.message, Advice, servers: await serversInGossip() };
}

/** The source for the site's status. It does not wait for its turn, because a server answers it
 * even when all other requests hang. */
export const STATUS = {
  path: "operator/status",
  options: () => ({ urgent: true, timeoutMs: OVERDUE_MS }),
  diagnose,
};

/** Draws a result of `diagnose`. */
export const failureCard = ({ Reason, Advice, servers = [] }) =>
  card(
    [`Site ${datacenter}: `, state("unknown")],
    problem({
      Severity: "unknown",
      Summary: `Error reading the status: ${Reason}`,
      Advice,
      current: true,
    }),
    servers.length > 0 &&
      h(
        "p",
        "Servers in gossip: ",
        servers.map(({ Name, Status }) => `${Name} is ${Status === 1 ? "alive" : "unreachable"}. `),
      ),
  );

/** Draws the status from a server that has no current data. */
export const outageCard = (site) =>
  card(
    [`Site ${site.Datacenter}: `, state(site.Status), ". ", site.Summary],
    h("p", "Servers: ", site.Servers),
    causesOf(site.Problems)
      .filter((one) => one.Severity === "critical")
      .map((one) => problem({ ...one, current: true })),
  );
