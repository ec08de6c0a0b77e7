"""Runs members and commands of the releases, each in an environment of its own."""

import sys
from pathlib import Path

import trio

from quorker_core.errors import EXIT_OK
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.released import python_with
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from tests.e2e.upgrades.corpus import WHEELS

PREVIOUS = "0.12.0"


def python_of(release):
    """Return the interpreter that has this release, or this version for None."""
    return python_with(WHEELS[release]) if release else Path(sys.executable)


async def quorker(release, *words, check=True):
    command = [python_of(release), "-m", "quorker", *map(str, words)]
    return await trio.run_process(command, capture_stdout=True, capture_stderr=not check, check=check)


class MixedCluster(ProcessCluster):
    """A cluster whose members run the releases in `releases`, where None is this version. The
    members in `open` get the option with which they serve a release without a secret."""

    def __init__(self, directory, size, release, options=()):
        super().__init__(directory, size, options=options)
        self.releases = dict.fromkeys(self.addresses, release)
        self.open = {*self.addresses}

    def program(self, node):
        return (python_of(self.releases[node]), *super().program(node)[1:])

    def arguments(self, node):
        """Releases need no flag to begin a cluster while a member is missing."""
        left_out = "--no-rejoin-if-empty" if self.releases[node] else None
        opening = ["--insecure-no-auth"] if node in self.open else []
        return [each for each in (*super().arguments(node), *opening) if each != left_out]

    async def replace(self, node, release=None):
        """Stop a member, and start another version on its directory."""
        assert await self.stop(node) == EXIT_OK
        self.releases[node] = release
        await self.start(node)

    async def replace_together(self, release=None):
        """Stop all members, and then start another version on their directories."""
        await self.stop_all()
        self.releases = dict.fromkeys(self.addresses, release)
        await self.start_all()

    async def levels(self):
        """Return the levels at which the members apply their logs, and the levels that their data
        needs."""
        found = [await self.status(node) for node in self.running]
        return {status and (status.level, status.state_machine) for status in found}

    async def wait_level(self, level):
        async def ask():
            return await self.levels() == {(level, level)} or None

        await poll(ask, f"all members are at level {level}", PROCESS_PATIENCE_SECONDS)
