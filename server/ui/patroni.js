// The Patroni clusters on the Overview page: who holds each leader lock, and whom DNS names as primary.

import { card, groupBy, h, link, reason, settings, state, table } from './parts.js';

/** The API path that reports on all Patroni clusters. */
export const CLUSTERS = 'operator/patroni';

const nameOf = cluster => cluster.LeaderKey.replace(/^service\/|\/leader$/g, '');
const who = instance => instance.Member || `${instance.ID} on ${instance.Node}`;
const list = instances => [...new Set(instances.map(who))].join(' and ');
const isStale = instance => instance.Omitted && !instance.Checks.length;
// If a file defines the primary's service, every replica has an omitted instance whose check fails. That is normal.
const isStandby = instance => instance.Declared && instance.Omitted && instance.Checks.length > 0;

/** Says why the instance is omitted from the primary's name, or why it is kept in DNS. Returns false if neither applies. */
export const ruling = (cluster, instance) => instance.Omitted
  ? `Omitted from the primary's name, because ${cluster.Holder} holds ${cluster.LeaderKey}.`
  : instance.Kept && 'Kept in DNS although its node is marked as failed, because it still renews the lock.';

/** Returns [severity, description, advice] if the cluster has a problem. */
export function problemOf(cluster) {
  const { Status, Holder, Members, Instances } = cluster;
  const name = `Patroni cluster ${nameOf(cluster)}`;
  const named = Instances.filter(instance => instance.Primary);
  switch (Status) {
  case 'no-primary':
    return ['critical', `${name} has no primary.`, named.length
      ? `Nobody holds the leader lock, but DNS still names ${list(named)}. Check whether that member accepts writes.`
      : Members.length ? 'Nobody holds the leader lock. Run patronictl list, and check the Patroni log of each member.'
        : 'No member is running. Start Patroni. If the cluster no longer exists, delete it with patronictl remove.'];
  case 'wrong-name':
    return ['critical', `${name}: DNS and the lock disagree.`,
      `${Holder} holds the lock, but DNS names ${list(named.filter(instance => instance.Member !== Holder))}. Writes may reach the wrong member.`];
  case 'not-in-dns':
    return ['critical', `${name} has no primary in DNS.`, `${Holder} holds the lock, but its instance is missing, fails a check, or lacks the primary's tag.`];
  case 'stale-claim':
    return ['warning', `${name}: the catalog still lists ${list(Instances.filter(isStale))} as primary.`,
      `DNS names only ${Holder}, which holds the lock. Check that the other member is read-only and that its agent can reach the servers.`];
  }
}

function dnsOf(cluster, instance) {
  const note = ruling(cluster, instance);
  const named = instance.Primary ? state(instance.Member && instance.Member !== cluster.Holder ? 'critical' : 'passing', 'primary')
    : isStale(instance) ? state('warning', 'omitted')
      : instance.Checks.length ? state('critical', 'not in DNS') : state('passing', 'in DNS');
  return h('div', named, ' ', h('small', [instance.Service, ...instance.Tags ?? []].join(' · ')), note && h('div', note),
    instance.Checks.map(check => h('div', h('code', `${check.CheckID}: ${reason(check)}`))));
}

function clusterCard(cluster) {
  const { LeaderKey, Status, Holder, HolderNode, Members, Instances } = cluster;
  const named = Instances.filter(instance => instance.Primary);
  const instances = groupBy(Instances.filter(one => !isStandby(one)), who);
  const members = new Map(Members.map(member => [member.Name, member]));
  const rows = [...new Set([...members.keys(), ...instances.keys()])].sort((a, b) => (b === Holder) - (a === Holder) || a.localeCompare(b)).map(name => {
    const member = members.get(name);
    const own = instances.get(name) ?? [];
    const node = member?.Node ?? own[0]?.Node;
    return [name, node ? link('nodes', node) : '',
      member ? state(['running', 'streaming'].includes(member.State) ? 'passing' : 'warning', `${member.Role || '?'}, ${member.State || '?'}`)
        : own[0].Member ? state('critical', 'not reporting') : state('warning', 'not a known member'),
      own.map(instance => dnsOf(cluster, instance))];
  });
  const dnsName = ({ Tags, Service }) => [Tags?.find(tag => /^(primary|master|standby-leader)$/i.test(tag)), Service, 'service', settings.Domain].filter(Boolean).join('.');
  return card(['Patroni cluster ', link('locks', LeaderKey, nameOf(cluster))],
    h('dl',
      h('dt', 'Lock holder'), h('dd', Holder === undefined ? state('critical', 'nobody') : [state('passing', Holder), HolderNode && [' on ', link('nodes', HolderNode)]]),
      h('dt', 'DNS names'), h('dd', named.map(one => h('div', state(['no-primary', 'wrong-name'].includes(Status) ? 'warning' : 'passing', who(one)),
        ` at ${one.Address} port ${one.Port}, as `, link('services', one.Service, dnsName(one)))),
      Status === 'unknown' ? h('small', 'This token may not read all instances.')
        : !named.length && (Instances.length ? state('critical', 'nobody') : h('small', 'Unknown. No service is tied to this cluster.')))),
    rows.length > 0 && table(['Member', 'Node', 'Patroni reports', 'DNS'], rows));
}

/** Draws the clusters, starting with those that have a problem, and then those with a failing instance. */
export function clusterCards(view, clusters) {
  const isWhole = cluster => cluster.Instances.every(one => !one.Checks.length || isStandby(one));
  const sorted = [...clusters].sort((a, b) => !problemOf(a) - !problemOf(b) || isWhole(a) - isWhole(b) || a.LeaderKey.localeCompare(b.LeaderKey));
  return view.found(sorted, nameOf, shown => shown.map(clusterCard));
}
