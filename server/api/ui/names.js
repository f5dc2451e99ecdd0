// The DNS names of Patroni clusters, with the answers of a server's resolver.

import { concealed, dnsName, groupBy, h, link, outdated, state } from "./parts.js";

// The manual uses "master", which every version of Patroni registers.
export const PRIMARY_TAGS = ["master", "primary", "standby-leader"];
const ROLE_TAGS = [...PRIMARY_TAGS, "replica"];

/** Returns the source for a Map from each leader key that `keys` returns to its cluster's names. */
export const namesOf = (keys) => ({
  path: () => keys().length > 0 && "internal/ui/names",
  options: () => ({ method: "POST", body: keys().join("\n") }),
  take: (found) => new Map(found?.map((one) => [one.LeaderKey, one])),
  optional: true,
});

/** Returns the names of one service that applications use: one for each role, or the plain one. */
function principal(names) {
  const tagged = (tag) => names.find((one) => one.Tag.toLowerCase() === tag);
  const found = [PRIMARY_TAGS.map(tagged).find(Boolean), tagged("replica")].filter(Boolean);
  return found.length ? found : names.slice(0, 1);
}

function answer({ Answer, Failure }, hidden) {
  if (Failure) return hidden ? concealed() : state("warning", `does not resolve (${Failure})`);
  const addresses = Answer?.split(" ").sort().join(", ") ?? "too many addresses to list";
  return outdated ? state("passing", addresses) : h("span", addresses);
}

/** Draws a cluster's names from that Map: `all` of them with links, or only the principal ones. */
export function drawNames(found, leaderKey, all) {
  if (!found?.has(leaderKey)) return state("unknown");
  const { Names, Hidden } = found.get(leaderKey);
  const rank = ({ Tag }) => (ROLE_TAGS.includes(Tag) ? ROLE_TAGS.indexOf(Tag) : ROLE_TAGS.length);
  const shown = [...groupBy(Names, (one) => one.Service).values()].flatMap((names) =>
    all ? names.sort((a, b) => rank(a) - rank(b)) : principal(names),
  );
  return [
    shown.map((one) => {
      const name = h("code.name", dnsName(one.Tag, one.Service));
      return h(
        "div.lookup",
        all ? link("services", one.Service, name) : name,
        " ",
        answer(one, Hidden),
      );
    }),
    Hidden ? h("div", concealed()) : !shown.length && h("small", "none"),
  ];
}
