"""Times the rows of the benchmark `wide`, and checks their responses afterwards."""
import collections
import itertools
import re
import statistics
import time

import wide_floors
from wide_floors import Floor
from wide_report import Row

now = time.perf_counter
serial = itertools.count(1)

# work() does the operation once, and returns its response. is_right(response) runs after a round,
# so it may decode the response, or read what the round has written.
Job = collections.namedtuple("Job", "work is_right")
# work() returns this if only a part of its time counts.
Timed = collections.namedtuple("Timed", "seconds response")

ROUNDS = 5  # A row with fewer has slow operations, and gets no warm-up.
CHECKED_RESPONSES = 3  # Decoding all different responses of a round could take minutes.
BUSY_MS_PER_S = 120


class WrongResponse(AssertionError):
    """A product has not done what a row has timed."""


def require(condition, text):
    if not condition:
        raise WrongResponse(text)


def new_value():
    """Returns 100 bytes that no key has had, since a product may skip an unchanged value."""
    return b"%100d" % next(serial)


def run_round(job, seconds, most):
    """Repeats the work for `seconds`, at least once. Returns the times in ms, and some of the
    responses, which include the last."""
    times, responses, deadline = [], [], now() + seconds
    while not times or (len(times) < most and now() < deadline):
        began = now()
        response = job.work()
        took = now() - began
        if isinstance(response, Timed):
            took, response = response
        times.append(took * 1e3)
        if response not in responses[-1:]:
            responses[CHECKED_RESPONSES - 1 :] = [response]
    return times, responses


class Bench:
    """The sites of all programs, which take turns in each round of a row. `run` counts from 0."""

    def __init__(self, products, options, report, recursor, run):
        self.products, self.options, self.report, self.run = products, options, report, run
        self.recursor = recursor  # the UDP socket that the agents know as their recursor
        self.prepared = set()

    def scaled(self, count):
        return max(1, round(count * self.options.size))

    def rotated(self, number=0):
        """Returns the products in their order for a round. Each run and round has another first
        one, because a product can be slowed by what the one before it has left to do."""
        first = (self.run + number) % len(self.products)
        return self.products[first:] + self.products[:first]

    def wants(self, name):
        return re.search(self.options.rows, name)

    def show(self, name, walls, cpus=None, floor=None, response=None):
        """Reports figures of the form {product: ms}. `response` is the last product's."""
        floor = floor and wide_floors.measure(floor, self.products[-1], response)
        walls, cpus = (
            {product.program: value for product, value in figures.items()}
            for figures in (walls, cpus or {})
        )
        self.report.add(name, Row(walls, cpus, floor))

    def settle(self):
        """Waits until the sites have nothing to do, and notes their idle cost."""
        samples = []
        while len(samples) < 3 or (max(samples[-1]) > BUSY_MS_PER_S and len(samples) < 40):
            starts, began = [product.cpu_ms() for product in self.products], now()
            time.sleep(0.2)
            used = [product.cpu_ms() - start for product, start in zip(self.products, starts)]
            samples.append([ms / (now() - began) for ms in used])
        for product, rates in zip(self.products, zip(*samples)):
            product.idle_ms_per_s = min(rates)

    def for_each(self, work, etcd=True):
        """Calls work(client) on each leader."""
        for product in self.products:
            if etcd or not product.etcd:
                with product.client() as client:
                    work(client)

    def prepare(self, step, work, etcd=True):
        """Like for_each(), but only once for each name of a step, and lets the sites settle."""
        if step not in self.prepared:
            self.prepared.add(step)
            self.for_each(work, etcd)
            self.settle()

    def row(self, name, make, etcd=True, rounds=ROUNDS, before=None, most=200, floor=None):
        """make(product) returns a Job, or None if the product has no such operation. A round has at
        most `most` operations. With before(product), it has one, which that call precedes."""
        if not self.wants(name):
            return
        jobs = {one: job for one in self.products if (etcd or not one.etcd) and (job := make(one))}
        walls, cpus = collections.defaultdict(list), collections.defaultdict(list)
        last_responses = {}
        for number in range(-1 if rounds == ROUNDS else 0, rounds):
            for product in filter(jobs.get, self.rotated(number)):
                job = jobs[product]
                if before:
                    before(product)
                start, began = product.cpu_ms(), now()
                limit = 1 if before or number < 0 else most
                times, responses = run_round(job, self.options.seconds, limit)
                used = product.cpu_ms() - start - product.idle_ms_per_s * (now() - began)
                for response in responses:
                    text = f"{name}: {product.program} gave a wrong response: {response!r:.400}"
                    require(job.is_right(response), text)
                last_responses[product] = responses[-1]
                if number >= 0:
                    walls[product] += times
                    cpus[product].append(max(used / len(times), 0.001))
        if jobs:
            medians = [
                {product: statistics.median(values) for product, values in figures.items()}
                for figures in (walls, cpus)
            ]
            self.show(name, *medians, floor, last_responses.get(self.products[-1]))

    def calls(self, name, work, is_right, target="leader", **options):
        """A row whose work(client) and is_right(client, response) use one connection."""

        def make(product):
            client = product.client(getattr(product, target))
            return Job(lambda: work(client), lambda response: is_right(client, response))

        self.row(name, make, **options)

    def writes(self, name, work, target="leader", **options):
        """Like calls(). work(client) returns the {key: value} that it has written, with None for a
        deleted key."""

        def make(product):
            client, written = product.client(getattr(product, target)), {}
            return Job(
                lambda: written.update(work(client)),
                lambda _: all(product.read(key) == value for key, value in written.items()),
            )

        self.row(name, make, **options)

    def command(self, name, line, is_right, etcd_line=None, floor=Floor("command"), **options):
        """A row for a command. is_right(product, output) checks it."""
        self.row(
            name,
            lambda product: command_job(product, etcd_line if product.etcd else line, is_right),
            floor=floor,
            **options,
        )


def command_job(product, line, is_right, statuses=(0,)):
    """In the line, {dir} is the site's directory and {n} a new number. Without one, there is no
    job."""

    def work():
        arguments = line.format(dir=product.dir, n=next(serial)).split()
        began = now()
        status = product.reap(product.spawn(*arguments))
        took = now() - began
        output = product.output.read_bytes()
        require(status in statuses, f"{product.program} {line}: status {status}: {output[-300:]}")
        return Timed(took, output)

    return line and Job(work, lambda output: is_right(product, output))


def wake_up_job(watchers, park, writer, change, pause_s=0.002):
    """Times a change until all watchers have it. park(watcher) starts a wait. change() returns the
    writer's request, and a function that tells whether a watcher's response shows the change."""

    def work():
        for watcher in watchers:
            park(watcher)
        request, shows_change = change()
        time.sleep(pause_s)
        began = now()
        writer.send(*request)
        responses = [watcher.receive() for watcher in watchers]
        took = now() - began
        # A blocking query may return early. The clock then runs until the change has arrived.
        right = None
        for watcher, response in zip(watchers, responses):
            while response != right and not shows_change(response):
                require(now() - began < 60, f"a watcher has missed a change: {response!r:.400}")
                park(watcher)
                response = watcher.receive()
                took = now() - began
            right = response
        writer.receive()
        return Timed(took, right)

    return Job(work, bool)
