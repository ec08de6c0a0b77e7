"""Applies logs to new job stores, and prints all that each entry led to.

Runs in any build, so it uses the module names of 0.1.0. Standard input is msgpack
`{name: [limits, [entry, ...]]}`, standard output `{name: [[what it led to], ...]}`. An argument
names a level other than the first one.
"""

import sys

import msgpack

from quorker.core.jobs.commands.new_job import grant_to_wire
from quorker.core.jobs.store import JobStore

Limits = type(JobStore().limits)  # The module of this class differs between versions.
LATER_MS = (0, 10_000, 40 * 24 * 3600 * 1000)


def as_sent(notice):
    """Return a notice as clients receive it. In memory, a grant has the fields of all levels."""
    return notice._replace(payload=grant_to_wire(notice.payload)) if notice.kind == "job" else notice


def outcomes(limits, entries):
    store = JobStore(Limits(*limits), 0, *map(int, sys.argv[1:]))
    for index, entry in enumerate(entries, start=1):
        found = store.apply(index, entry)
        due = [store.due(store.lt + later, store.wt + later) for later in LATER_MS]
        told = (found.replies, [*map(as_sent, found.notices)], found.finished, found.claims)
        yield store.chain, store.digest(), found.faults, due, store.next_due(), told


def main():
    logs = msgpack.unpackb(sys.stdin.buffer.read())
    found = {name: list(outcomes(*log)) for name, log in logs.items()}
    sys.stdout.buffer.write(msgpack.packb(found, unicode_errors="surrogatepass"))


if __name__ == "__main__":
    main()
