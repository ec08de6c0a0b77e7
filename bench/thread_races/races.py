"""Eight races between two threads, and one correct class, for run.py.

Two threads call `work(0)` and `work(1)` of one object. It has failed if a call raises an error,
or if `holds` is false afterwards. An object that has had fewer calls must hold too.
"""

import logging
import threading


class LostUpdate:
    """A total is read, rounded and written."""

    def __init__(self):
        self.total = 0.0
        self.payments = []

    def work(self, number):
        self.payments.append(number)
        self.total = round(self.total + 1.0, 2)

    def holds(self):
        return self.total == len(self.payments)


class Pool:
    def __init__(self):
        self.connections = []


class LazyPool:
    """The first caller creates a pool."""

    def __init__(self):
        self.pool = None
        self.used = []

    def work(self, _):
        if self.pool is None:
            self.pool = Pool()
        self.used.append(self.pool)

    def holds(self):
        return all(each is self.pool for each in self.used)


class LastItem:
    """A log record comes between the check of the stock and the sale."""

    def __init__(self):
        self.stock = 1

    def work(self, number):
        if self.stock > 0:
            logging.getLogger("shop").debug("order %d gets an item", number)
            self.stock -= 1

    def holds(self):
        return self.stock >= 0


class ChangedDict:
    """One thread sums up a dictionary, and the other adds a key."""

    def __init__(self):
        self.sizes = {"a": 1, "b": 2}
        self.total = 3

    def work(self, number):
        if number:
            self.sizes["c"] = 3
        else:
            self.total = sum(size for size in self.sizes.values())

    def holds(self):
        return self.total in (3, 6)


class TwoLockedSteps:
    """The read and the write each have the lock, but not both together."""

    def __init__(self):
        self.lock = threading.Lock()
        self.last = 0
        self.given = []

    def work(self, _):
        with self.lock:
            number = self.last + 1
        with self.lock:
            self.last = number
        self.given.append(number)

    def holds(self):
        return len({*self.given}) == len(self.given)


class PublishedEarly:
    """Others can see the settings before they are filled."""

    def __init__(self):
        self.settings = None
        self.ports = []

    def work(self, _):
        if self.settings is None:
            self.settings = {}
            self.settings.update(self.read())
        self.ports.append(self.settings.get("port"))

    def read(self):
        return {"port": 80}

    def holds(self):
        return None not in self.ports


class FlagAsLock:
    """A flag keeps a second export out. Both threads must stop in the right place to overlap."""

    def __init__(self):
        self.is_busy = False
        self.log = []

    def work(self, number):
        if not self.is_busy:
            name = str(number)
            self.is_busy = True
            self.write(name)
            self.write(name)
            self.is_busy = False

    def write(self, name):
        self.log.append(name)

    def holds(self):
        return self.log[::2] == self.log[1::2]


class Increment:
    """`+=` on an attribute. It can fail only without the GIL."""

    def __init__(self):
        self.count = 0
        self.calls = []

    def work(self, number):
        self.calls.append(number)
        self.count += 1

    def holds(self):
        return self.count == len(self.calls)


class Correct(LostUpdate):
    """No tool may report this class."""

    def __init__(self):
        super().__init__()
        self.lock = threading.Lock()

    def work(self, number):
        with self.lock:
            super().work(number)


RACES = (LostUpdate, LazyPool, LastItem, ChangedDict, TwoLockedSteps, PublishedEarly, FlagAsLock, Increment)
