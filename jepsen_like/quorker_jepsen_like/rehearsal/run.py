"""Rehearses the manual, all commands and all HTTP routes on an aged cluster with TLS.

    python -m quorker_jepsen_like.rehearsal.run [--short] [--aged DIRECTORY] [--only PROCEDURE ...]

Run it at the root of the repository, whose manual and released wheel it reads. The hosts are
127.0.0.11 and above, which Linux provides without any setup. A run that fails keeps its directory,
where `commands.log` has each command with its output.

Three members run with default settings, a secret and TLS. Each has its own loopback host, and a
certificate that names only that host. A separate `quorker worker` runs the jobs.

The cluster is aged with finished jobs, sleeping durable jobs, tenants, ordered keys, limit rules
and schedules (`aging.WHOLE` and `aging.SHORT` say how many). It also has large values, batches,
snapshots, a full audit trail, and past bulk changes of jobs in the history. The whole form ages the
cluster with the wheel of the last release, and begins with a rolling upgrade. The short form calls
most commands and routes, replaces a dead member, and restores a backup.

Meanwhile a client enqueues three jobs a second, whose runs go into a ledger outside the cluster.
The rehearsal checks these conditions:

* Each command and request gives the expected answer, and each procedure leaves a healthy cluster.
  A read may lack the last write of another client (guarantee C4), so the operator first waits until
  every member has that write.
* Each new, repaired or restored member has the aged jobs, rules and schedules.
* Each acknowledged job has succeeded once, in a run that the ledger has. Only the jobs that were
  enqueued after a restored backup, or while a second cluster ran, may be missing.
* While the leader is frozen for longer than a lease, none of twelve workers aborts its running job.
* The sleeping jobs finish at the end, and no log has an unexpected traceback.
"""

if __name__ == "__main__":
    from quorker_jepsen_like.extras import exit_without_simulator

    exit_without_simulator()

import argparse
import json
import re
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import chdir, closing
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

import trio

from quorker.demo.ledger import Execution, read_ledger
from quorker.demo.verdict import RunVerdict, completions, counted
from quorker_jepsen_like.rehearsal import aging
from quorker_jepsen_like.rehearsal.cluster import SecuredCluster
from quorker_jepsen_like.rehearsal.commands import change_old_jobs
from quorker_jepsen_like.rehearsal.inventory import PROCEDURES, uncalled
from quorker_jepsen_like.rehearsal.load import has_run, read_ended
from quorker_jepsen_like.rehearsal.manual import read_manual
from quorker_jepsen_like.rehearsal.on_call import Operator, Procedure
from quorker_jepsen_like.rehearsal.operations import upgrade
from quorker_jepsen_like.rehearsal.shell import PATIENCE_SECONDS, open_shell
from quorker_jepsen_like.rehearsal.shop import shop_app
from quorker_jepsen_like.released import python_with
from quorker_jepsen_like.runner import Say, exit_code_of, in_new_directory, run_plan

SAVED: Final = ("n1", "n2", "n3", "large")
PAST: Final = "past.json"


@dataclass(frozen=True, slots=True)
class RehearsalSettings:
    """`aged` is a directory that keeps the aged cluster for later runs. With `keeps_going`, a wrong
    answer does not end the run."""

    repository: Path
    age: aging.Age
    procedures: Sequence[Procedure]
    aged: Path | None = None
    keeps_going: bool = False


@dataclass(frozen=True, slots=True)
class RehearsalVerdict(RunVerdict):
    procedures: int = counted("procedures")
    commands: int = counted("command lines")
    routes: int = counted("routes")
    repeats: int = counted("calls that were repeated for lack of a leader")
    acknowledged: int = counted("jobs acknowledged")
    refused: int = counted("refused, or without an answer")
    forfeited: int = counted("given up with a restore or a second cluster")
    lost: int = counted("lost or stuck", wrong=True)
    completed_twice: int = counted("completed twice", wrong=True)
    same_ids: int = counted("ids that were given twice", wrong=True)
    wrong_answers: int = counted("wrong answers", wrong=True)
    tracebacks: dict[str, int] = counted("tracebacks in the logs", wrong=True)
    uncalled: dict[str, int] = counted("commands and routes that were not called", wrong=True)


class RehearsalPlan:
    """Ages the cluster, and then carries out the procedures in the place of faults."""

    def __init__(self, operator: Operator, settings: RehearsalSettings, say: Say) -> None:
        self.cluster = operator.cluster
        self._operator = operator
        self._settings = settings
        self._manual = read_manual(settings.repository / "docs")
        self._say = say
        self._began = time.monotonic()
        self._wrong_answers = 0
        if settings.keeps_going:
            operator.on_wrong = self._note_wrong
        self._python = python_with(operator.release) if upgrade in settings.procedures else None
        self.cluster.pythons = dict.fromkeys(self.cluster.addresses, self._python)
        if settings.aged is not None and settings.aged.exists():
            _copy(settings.aged, self.cluster.directory)

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        await self.cluster.start_worker(self._python)
        self._operator.lines.append("quorker worker")
        saved = self.cluster.directory / PAST
        if saved.exists():
            self._operator.past = aging.Past(**json.loads(saved.read_text()))
        else:
            await self._age()
        async with self.cluster.connect() as connection:
            await aging.check_thresholds(connection)
        for node in self.cluster.addresses:
            assert any((self.cluster.data_path(node) / "snap").iterdir()), f"member {node} has no snapshot"
        task_status.started()
        await self._operator.load.run(healed)

    async def _age(self) -> None:
        operator = self._operator
        cluster = self.cluster
        aged = self._settings.aged
        self._announce(f"aging: {self._settings.age}")
        async with cluster.connect(observer=False) as connection:
            operator.past = await aging.age(operator.app, connection, self._settings.age)
            await aging.check_thresholds(connection)
        await change_old_jobs(operator, self._python)
        if aged is not None:
            (cluster.directory / PAST).write_text(json.dumps(asdict(operator.past)))
            await cluster.stop_all()
            await trio.to_thread.run_sync(_copy, cluster.directory, aged)
            await cluster.start_all()

    async def inject_faults(self) -> None:
        await self.cluster.wait_ready()
        for each in self._settings.procedures:
            self._announce(each.name)
            await self._operator.perform(each, self._manual)

    async def judge(self) -> RehearsalVerdict:
        self._announce("comparing the cluster with its past and the ledger")
        operator = self._operator
        load = self._operator.load
        await aging.check_sleepers(operator.app, operator.past)
        for node in self.cluster.addresses:
            await operator.check_data(node)
        async with self.cluster.connect() as connection:
            records = await read_ended(connection, load.acknowledged)
        finished: defaultdict[str, list[Execution]] = defaultdict(list)
        for run in read_ledger(self.cluster.ledger):
            if run.ending == "finished":
                finished[run.job_id].append(run)
        forfeited = {job_id for job_id in load.forfeited if records[job_id] is None}
        lost = [job_id for job_id in records.keys() - forfeited if not has_run(records[job_id], finished)]
        for job_id in lost:
            self._say(f"job {job_id} has not run: {records[job_id]}")
        is_whole = tuple(self._settings.procedures) == PROCEDURES
        return RehearsalVerdict(
            procedures=len(self._settings.procedures),
            commands=len(operator.lines),
            routes=len(operator.routes),
            repeats=operator.repeats,
            acknowledged=len(load.acknowledged),
            refused=load.refused,
            forfeited=len(forfeited),
            lost=len(lost),
            completed_twice=sum(completions(record) > 1 for record in records.values()),
            same_ids=len(load.acknowledged) - len(records),
            wrong_answers=self._wrong_answers,
            tracebacks=_tracebacks(self.cluster.directory),
            uncalled=Counter(uncalled(operator.lines, operator.routes) if is_whole else ()),
        )

    def _announce(self, what: str) -> None:
        self._say(f"{time.monotonic() - self._began:6.0f} s  {what}")

    def _note_wrong(self, why: str) -> None:
        self._wrong_answers += 1
        self._say(why)


def _copy(source: Path, target: Path) -> None:
    for name in SAVED:
        shutil.copytree(source / name, target / name, ignore=shutil.ignore_patterns("*.sock"))
    shutil.copy(source / PAST, target)


_TRACEBACK: Final = re.compile(r"Traceback \(most.*(?:\n[ |].*)*")
_EXPECTED: Final = re.compile(r'raise ValueError\(f"there is no order|/released/\w+/lib/')


def _tracebacks(directory: Path) -> dict[str, int]:
    """Count the tracebacks in each log, apart from those of the task that is meant to fail, and
    those in the code of the earlier release, which cannot be fixed."""
    texts = {path.name: path.read_text(errors="replace") for path in directory.glob("*.log")}
    counts = {
        name: sum(not _EXPECTED.search(each) for each in _TRACEBACK.findall(text))
        for name, text in texts.items()
        if name != "commands.log"
    }
    return {name: count for name, count in counts.items() if count}


async def rehearse(settings: RehearsalSettings, say: Say) -> RehearsalVerdict:
    """Run the rehearsal in a temporary directory, and return its verdict. That directory is the
    working directory meanwhile, because the manual's commands have relative paths."""

    async def run(directory: Path) -> RehearsalVerdict:
        cluster = SecuredCluster(directory)
        app = shop_app(directory)
        desk = cluster.desk
        addresses = [*cluster.addresses.values(), *cluster.after_move.values()]
        client = app.connect(
            *addresses, secret=desk.secret, tls=desk.tls, timeout=PATIENCE_SECONDS, wait=False
        )
        with chdir(directory):
            async with open_shell(directory) as shell, client:
                with closing(Operator(cluster, shell, app, settings.repository)) as operator:
                    return await run_plan(RehearsalPlan(operator, settings, say))

    return await in_new_directory(run, say)


def main() -> int:
    names = [each.name for each in PROCEDURES]
    parser = argparse.ArgumentParser(
        prog=f"python -m {__package__}.run",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--short", action="store_true", help="a younger cluster, and fewer procedures")
    parser.add_argument("--only", nargs="+", choices=names, metavar="PROCEDURE", help=", ".join(names))
    parser.add_argument("--aged", type=Path, help="keep the aged cluster here, or take it from here")
    parser.add_argument("--keep-going", action="store_true", help="continue after a wrong answer")
    given = parser.parse_args()
    chosen = given.only or [each.name for each in PROCEDURES if each.short or not given.short]
    settings = RehearsalSettings(
        repository=Path.cwd(),
        age=aging.SHORT if given.short else aging.WHOLE,
        procedures=[each for each in PROCEDURES if each.name in chosen],
        aged=given.aged and given.aged.absolute(),
        keeps_going=given.keep_going,
    )
    return exit_code_of(rehearse, settings)


if __name__ == "__main__":
    raise SystemExit(main())
