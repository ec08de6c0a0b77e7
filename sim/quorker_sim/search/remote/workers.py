"""Keeps track of the Dask workers that can run the slices of a search.

A worker that cannot load a task shuts down, and it may belong to somebody else. So a worker gets
no task until it has told its versions, and Dask asks for those outside of any task.
"""

import time
from collections.abc import Mapping
from typing import Any, Final

from quorker_core.errors import ConfigurationError, QuorkerError
from quorker_core.version import VERSION
from quorker_sim.search.processes import POLL_SECONDS
from quorker_sim.search.remote import versions
from quorker_sim.world.warning import warn

WORKERS_SECONDS: Final = 30  # for a cluster without workers to get one, which may be starting
ANSWER_SECONDS: Final = 60  # for an answer of Dask, and for all slices to end after a stop
NAMES_SHOWN: Final = 5


class Workers:
    def __init__(self, client: Any, scheduler: str, ours: Mapping[str, str], has_users_code: bool) -> None:
        self._client = client
        self._scheduler = scheduler
        self._ours = ours
        self._has_users_code = has_users_code
        self._checked: set[str] = set()
        self._has_begun = False
        self.threads: dict[str, int] = {}  # by the address of each usable worker

    def look(self) -> None:
        """Forget the workers that have left, and check those that have joined."""
        present: dict[str, int] = self._client.nthreads(callback_timeout=ANSWER_SECONDS)
        usable = {*self.threads}
        if joined := sorted(present.keys() - self._checked):
            usable.update(self._accepted(joined))
            self._has_begun = True
        self._checked = {*present}
        self.threads = {address: count for address, count in present.items() if address in usable}

    def wait_for_one(self) -> None:
        deadline = time.monotonic() + WORKERS_SECONDS
        while not self.threads:
            if time.monotonic() > deadline:
                which = " that can run this search" if self._checked else ""
                raise QuorkerError(
                    f"the Dask scheduler at {self._scheduler} has no workers{which}: "
                    f"start one with `dask worker {self._scheduler}`"
                )
            time.sleep(POLL_SECONDS)
            self.look()

    def _accepted(self, addresses: list[str]) -> list[str]:
        """A worker with other versions prevents a search, but does not end one that has begun."""
        known = self._client.scheduler_info(n_workers=-1)["workers"]
        accepted: list[str] = []
        problems: list[str] = []
        for address, theirs in self._versions_of(addresses).items():
            name = known.get(address, {}).get("name", address)
            if isinstance(theirs, OSError):  # It may just have left.
                warn(f"worker {name} does not answer ({theirs!r}), so it gets no runs: see its log")
            elif isinstance(theirs, Exception):
                problems.append(f"worker {name} cannot load quorker {VERSION} ({theirs!r})")
            elif different := versions.differences(self._ours, theirs):
                problems.append(f"worker {name} has {different}")
            else:
                self._warn_of_missing(theirs)
                accepted.append(address)
        if problems and not self._has_begun:
            raise ConfigurationError(f"{'; '.join(sorted(problems))}: {versions.REMEDY}")
        for problem in problems:
            warn(f"{problem}, so it gets no runs: {versions.REMEDY}")
        return accepted

    def _versions_of(self, addresses: list[str]) -> Mapping[str, Mapping[str, str] | Exception]:
        try:
            replies: dict[str, Mapping[str, str] | Exception] = self._client.run(
                versions.installed, workers=addresses, on_error="return", callback_timeout=ANSWER_SECONDS
            )
        except TimeoutError as error:
            if not self._has_begun:
                raise
            return dict.fromkeys(addresses, error)
        return replies

    def _warn_of_missing(self, theirs: Mapping[str, str]) -> None:
        if self._has_users_code and (missing := sorted(self._ours.keys() - theirs.keys())):
            shown = ", ".join(missing[:NAMES_SHOWN]) + (", ..." if missing[NAMES_SHOWN:] else "")
            warn(f"a worker lacks {len(missing)} packages ({shown}): install those that your runs import")
