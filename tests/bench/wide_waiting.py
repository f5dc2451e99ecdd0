"""The rows of the benchmark `wide` about sessions, locks and watches of keys."""
import select
import time

from wide_bench import Job, Timed, new_value, now, require, serial, wake_up_job
from wide_etcd import fields, message
from wide_floors import Floor, writes
from wide_site import until

PARKING_S = 0.002
ETCD_LOCK, ETCD_UNLOCK = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"


def create_and_destroy(client):
    session = client.session()
    client.destroy(session)
    return session


def renewal_job(product, target):
    client = product.client(target)
    session = client.session()
    return Job(lambda: client.renew(session), lambda _: product.client().has_session(session))


def sessions(bench):
    bench.calls(
        "session_create_destroy",
        create_and_destroy,
        lambda client, session: not client.has_session(session),
        floor=writes(2),
    )
    bench.row("session_renew", lambda one: renewal_job(one, one.leader), floor=Floor())
    floor = Floor(hops=1)
    bench.row("session_renew_on_agent", lambda one: renewal_job(one, one.agent), floor=floor)


def lock_and_unlock_job(product):
    def work():
        client.lock("lock", session)
        client.unlock("lock", session)

    client = product.client()
    session = client.session()
    return Job(work, lambda _: not client.is_locked("lock"))


class Contest:
    """Clients want one lock, and the first of them holds it. hand_over() times its release until
    another client holds it."""

    def __init__(self, product, waiters):
        self.name = f"contended-{next(serial)}"
        self.clients = [product.client() for _ in range(waiters + 1)]
        self.sessions = {client: client.session() for client in self.clients}
        self.observer = product.client()


class ConsulContest(Contest):
    def __init__(self, product, waiters):
        super().__init__(product, waiters)
        self.clients[0].lock(self.name, self.sessions[self.clients[0]])

    def hand_over(self):
        (holder, *waiters), path = self.clients, "/kv/" + self.name
        holder.get(self.name)
        for waiter in waiters:
            waiter.send("GET", f"{path}?index={holder.index}")
        parked, asking, winners = {waiter.sock: waiter for waiter in waiters}, {}, []
        time.sleep(PARKING_S)
        began = now()
        holder.send("PUT", f"{path}?release={self.sessions[holder]}")
        while parked or asking:
            ready = select.select([*asking, *parked], [], [], 60)[0][0]
            if waiter := parked.pop(ready, None):
                if b'"Session"' not in waiter.receive():
                    waiter.send("PUT", f"{path}?acquire={self.sessions[waiter]}")
                    asking[ready] = waiter
            elif (waiter := asking.pop(ready)).receive().strip() == b"true":
                took = now() - began
                winners.append(waiter)
        holder.receive()
        require(len(winners) == 1, f"{len(winners)} clients have got the lock")
        self.clients.remove(winners[0])
        self.clients.insert(0, winners[0])
        return Timed(took, None)

    def is_right(self, _):
        (entry,) = self.observer.json("GET", "/kv/" + self.name)
        return entry["Session"] == self.sessions[self.clients[0]]


class EtcdContest(Contest):
    """The waiters use etcd's lock service, which queues them."""

    def __init__(self, product, waiters):
        super().__init__(product, waiters)
        for client in self.clients:
            self._ask(client)
            until("a place in the queue", lambda: self._key_of(client) in self._queue())
        self.held = fields(self.clients[0].receive())[2]

    def _ask(self, client):
        client.send(ETCD_LOCK, message({1: self.name, 2: self.sessions[client]}))

    def _key_of(self, client):
        return f"{self.name}/{self.sessions[client]:x}"

    def _queue(self):
        return self.observer.entries(self.observer.list(self.name + "/"))

    def hand_over(self):
        holder = self.clients.pop(0)
        time.sleep(PARKING_S)
        began = now()
        holder.send(ETCD_UNLOCK, message({1: self.held}))
        self.held = fields(self.clients[0].receive())[2]
        took = now() - began
        holder.receive()
        self._ask(holder)
        self.clients.append(holder)
        return Timed(took, None)

    def is_right(self, _):
        return self.held.decode() == self._key_of(self.clients[0])


def hand_over_job(product, waiters):
    contest = (EtcdContest if product.etcd else ConsulContest)(product, waiters)
    return Job(contest.hand_over, contest.is_right)


def locks(bench):
    bench.row("lock_and_unlock", lock_and_unlock_job, floor=writes(2))
    # Consul's API needs a release and an acquisition.
    floor, many = writes(2, pause_s=PARKING_S), bench.scaled(20)
    bench.row("lock_hand_over", lambda one: hand_over_job(one, 1), floor=floor)
    bench.row("lock_hand_over_20", lambda one: hand_over_job(one, many), floor=floor)


def watch_job(product, target, count, key=None, folder=None):
    """The watchers wait for a new key, or for a `key` in their `folder`."""

    def change():
        value = new_value()
        return (
            writer.put_request(key, value),
            lambda response: writer.changes(response)[key] == value,
        )

    def park(watcher):
        watcher.watch(folder or key, tree=bool(folder))

    key, writer = key or f"watched-{next(serial)}", product.client()
    writer.put(key, new_value())
    watchers = [product.client(target) for _ in range(count)]
    return wake_up_job(watchers, park, writer, change, PARKING_S + count / 5000)


def watches(bench, keys):
    many, key = bench.scaled(100), "data/2/00002"
    floor = writes(pause_s=PARKING_S)
    bench.row("watch", lambda one: watch_job(one, one.leader, 1), floor=floor)
    floor = writes(hops=1, pause_s=PARKING_S)
    bench.row("watch_on_agent", lambda one: watch_job(one, one.agent, 1), floor=floor)
    bench.row("watch_100_on_agent", lambda one: watch_job(one, one.agent, many), floor=floor)
    name = "watch_1000_keys_on_agent"
    bench.row(name, lambda one: watch_job(one, one.agent, 1, key, "data/2/"), floor=floor)
    bench.for_each(lambda client: client.put(key, keys[key]))
