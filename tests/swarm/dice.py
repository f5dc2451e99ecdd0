"""Random choices, and the tables of operations from which a seed chooses."""
import asyncio
import random


def listed(table, weight=1):
    """Returns a decorator that adds a function to a table of {operation: weight}."""

    def add(function):
        table[function] = weight
        return function

    return add


class Dice(random.Random):
    def one(self, *values):
        return self.choice(values)

    def chance(self, share):
        return self.random() < share

    def some(self, values):
        """Returns a random subset, as a list."""
        return [value for value in values if self.chance(0.4)]

    def fields(self, **values):
        """Returns a random subset of the arguments, as a dict."""
        return dict(self.some(values.items()))

    def weighted(self, table):
        return self.choices(list(table), list(table.values()))[0]

    def fork(self):
        """Returns dice for another task, so that its timing does not change our choices."""
        return Dice(self.getrandbits(64))

    async def pause(self, longest):
        """Waits for up to `longest` seconds. The order of magnitude is random."""
        await asyncio.sleep(longest * 10 ** self.uniform(-3, 0))
