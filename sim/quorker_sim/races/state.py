"""Brings the rows, the keys of Redis and the wall clocks back to the start of all trials."""

import posixpath
from collections.abc import Callable, Iterator
from typing import Final

from quorker_sim.programs.databases.postgres.bridge import Bridge
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.programs import ProgramRun
from quorker_sim.races.change_log import ChangeLog
from quorker_sim.races.comparison import Change
from quorker_sim.world.units import MS

JOBS: Final = "jobs of "


def bridges_of(stack: ProgramStack) -> list[Bridge]:
    return [each for each in stack.engines.values() if isinstance(each, Bridge)]


class State:
    """Follows the changes from now on. Trials begin at the current wall time, and with the data of
    the last `keep`."""

    def __init__(self, run: ProgramRun) -> None:
        self._run = run
        stack = run.stack
        self._stack = stack
        bridges = bridges_of(stack)
        self.logs = {
            each: ChangeLog(each, f"{each.process.name}." if len(bridges) > 1 else "") for each in bridges
        }
        self._names = [*stack.hosts, *stack.processes_of_clients]
        self._wall_ms = stack.computers[self._names[0]].clock.wall_ms(stack.world.now_ns())
        self._old_jobs: set[str] = set()
        self._restorers: list[Callable[[], None]] = []
        self._files: dict[tuple[str, str], bytes] = {}

    def keep(self) -> None:
        for log in self.logs.values():
            log.forget()
        self._restorers = [*filter(None, (each.checkpoint() for each in self._stack.engines.values()))]
        self._files = dict(self._read_files())
        self._old_jobs = {*self._jobs()}

    def restore(self, late_ns: int = 0) -> None:
        """Go back, so that no token of the setup expires. The clocks are `late_ns` ahead."""
        for log in self.logs.values():
            log.undo()
        for restore in self._restorers:
            restore()
        now_ns = self._stack.world.now_ns()
        self._old_jobs = {*self._jobs()}
        for name in self._names:
            clock = self._stack.computers[name].clock
            clock.jump_wall(self._wall_ms + late_ns // MS - clock.wall_ms(now_ns))

    def changes(self) -> dict[str, Change]:
        """Return the changes by table. The new jobs of each task count as one more table."""
        changes = {table: change for log in self.logs.values() for table, change in log.changes().items()}
        for task in (task for job, task in self._jobs().items() if job not in self._old_jobs):
            changes.setdefault(JOBS + task, Change([], [])).added.append(())
        return changes

    def _jobs(self) -> dict[str, str]:
        """Return the task of each job of the App, except for periodic tasks."""
        if not self._stack.installation.has_cluster:
            return {}
        store = self._stack.log.store
        periodic = {each.job.task for each in store.recurring.values()}
        tasks = {job: task for job, (task, _) in self._run.ended_jobs.items()}
        tasks |= {job.id: job.spec.task for job in store.jobs.values()}
        return {job: task for job, task in tasks.items() if task not in periodic}

    def unrestored(self) -> Iterator[tuple[str, str]]:
        """Yield an entry for `accept` and a sentence for each change that `restore` leaves."""
        effect = "which Races neither restores nor compares: test that with a Workload"
        for host, path in sorted(dict(self._files.items() ^ dict(self._read_files()).items())):
            yield f"files of {host}", f"{host} writes files, such as {path}, {effect}"
        for tag in (tag for log in self.logs.values() for tag in log.definitions()):
            yield tag, f"a call runs {tag}, {effect}"

    def _read_files(self) -> Iterator[tuple[tuple[str, str], bytes]]:
        for name in self._names:
            for path, content in self._stack.processes[name].files.image().items():
                if content:  # The overlay marks its paths with empty entries.
                    yield (name, posixpath.join(self._stack.installation.data_dir, path)), content
            databases = sorted((self._stack.world.scratch / name / "databases").rglob("*"))
            yield (
                (name, "an SQLite database"),
                b"".join(each.read_bytes() for each in databases if each.is_file()),
            )
