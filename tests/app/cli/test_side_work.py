"""An unexpected error in a task beside a member or a worker is logged, or ends it with its cause.

The tables below must name each call that starts a task in `SOURCES`, and each other one that these
tests come across. For a new task, decide whether going on without it could damage data or break a
lease. If not, run it with `quorker_transport.side_work`.
"""

import asyncio
import os
import sys
import time
from contextlib import asynccontextmanager, suppress

import httpx2
import pytest
import trio
import trio.testing
import trustme

from quorker import App
from quorker.cli import node, worker
from quorker.members.loopback_addresses import free_addresses
from quorker.telemetry.monitor import Monitor
from quorker_core.errors import OperationError, QuorkerError
from quorker_core.member.changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport import side_work
from quorker_transport.client.client import open_client
from quorker_transport.network.tls import TlsPaths
from tests.support.task_sites import ROOT, Injector, is_subject, sites_in

pytestmark = pytest.mark.slow

SOURCES = (
    *(f"transport/quorker_transport/{each}/*.py" for each in ("member", "network", "directory", "history")),
    *(f"transport/quorker_transport/client/{each}.py" for each in ("client", "route")),
    *(f"app/quorker/{each}/**/*.py" for each in ("worker", "telemetry", "dashboard")),
    *(f"app/quorker/cli/{each}.py" for each in ("node", "machine_node", "worker", "serving")),
    *(f"app/quorker/{each}.py" for each in ("connection_context", "admin/declared_schedules")),
)
# Each task has the method of `Situation` in which it runs.
GOES_ON = {
    "admin/declared_schedules: _until_answered": "starting_worker",
    "admin/declared_schedules: declare": "member",
    "cli/node: _serve_pages": "with_pages",
    "cli/worker: check": "starting_worker",
    "client/client: report_certificate": "worker_with_tls",
    "client/route: _attempt": "starting_worker",
    "dashboard/web_server: _close_when_cancelled": "with_pages",
    "dashboard/web_server: accept": "with_pages",
    "member/empty_directory: trio.serve_listeners": "waiting",
    "member/request_handler: _finish": "with_client",
    "member/start: _join": "joining",
    "member/start: _warn_if_unprotected": "member",
    "member/start: node.job_history.repair": "member",
    "member/start: node.job_history.run": "member",
    "member/start: prepared.listener.serve": "with_client",
    "network/listener: trio.serve_listeners": "with_client",
    "network/peers: _keep": "with_peer",
    "network/stream: _guarded_read": "with_client",
    "network/stream: _ping": "with_peer",
    "network/stream: _watch": "with_client",
    "network/stream: _write": "with_client",
    "quorker/connection_context: report_worker": "worker",
    "telemetry/http_server: task": "with_pages",
    "telemetry/http_server: trio.serve_listeners": "with_pages",
    "telemetry/monitor: _take_over": "sharing_metrics",
    "worker/pool: pool.retire_idle": "worker",
    "worker/worker: job_logs.send_all": "worker",
    "worker/worker: sweep": "worker",
}
STOPS = {
    # These write the log or a snapshot, or decide what is written.
    "directory/snapshot_receiver: _receive": "joining",
    "directory/snapshot_sender: _send": "with_peer",
    "directory/snapshots: _load": "joining",
    "directory/snapshots: _save": "with_large_jobs",
    "member/log_writer: _prepare_segment": "with_large_jobs",
    "member/start: _announce": "joining",
    "member/start: driver.run": "member",
    "member/start: driver.run_timer": "member",
    "member/start: node.job_history.lead": "member",
    "member/start: node.membership.run": "member",
    "member/start: node.recalls.run": "member",
    "member/start: prepared.links.run": "member",
    # Without these, a worker would keep jobs that it does not run, or run jobs that it has lost.
    "client/client: _run_task": "worker",
    "client/gateway: _fail_calls_at_close": "worker",
    "worker/grace: _watch": "with_deleted_job",
    "worker/loops: nursery.run": "worker",
    "worker/pool: _grow": "with_deleted_job",
    "worker/pool: watchdog.renew": "worker",
    "worker/scopes: _run": "with_asyncio_job",
    "worker/worker: _receive": "worker",
    "worker/worker: _runner": "worker",
    # These end the process when they should.
    "cli/node: _stop_waiting": "waiting",
    "cli/serving: _stop_at_eof": "member",
    "cli/serving: _stop_on_signal": "worker",
    "cli/worker: _print_when_connected": "starting_worker",
}
NOT_INJECTED = {
    "It only starts or holds other tasks of these tables.": (
        "cli/machine_node: serve",
        "member/shared_member: standby.run",
        "member/start: _run_parts",
        "member/start: work",
        "telemetry/monitor: _serve_unless_taken",
    ),
    "It must end the process, and shares its nursery with a task of `STOPS`.": (
        "member/log_writer: _disk_thread.run",
        "member/log_writer: _seal_in_thread",
        "member/machine_service: _run",
        "member/start: answer_and_fail",
        "worker/pool: _finish_load",
        "worker/pool: child.dismiss",
        "worker/reports: _send_successes_later",
        "worker/worker: _release_when_overdue",
    ),
    "It is a part of a job or of a call.": (
        "client/client: _warn_if_it_fails",
        "client/gateway: _perform",
        "worker/async_hooks: _keep_asyncio_task",
        "worker/async_hooks: _serve_on_trio",
        "worker/children: _answer",
        "worker/loops: _send_in_next_turn",
        "worker/second_trio_loop: call",
    ),
    "It goes on, and `tests/transport/test_side_work.py` or the tests of its module inject its error.": (
        "member/request_handler: _send_notices_later",
        "telemetry/opentelemetry_metrics: run_in_turns",
    ),
}
LISTED = {*GOES_ON, *STOPS}.union(*NOT_INJECTED.values())


async def echo(text):
    await trio.lowlevel.checkpoint()
    return text


async def nap():
    await asyncio.sleep(0.1)


def linger(mark):
    os.close(os.open(mark, os.O_CREAT))
    time.sleep(30)


class Situation:
    """Runs `quorker node` or `quorker worker` in this process, and arms the injector."""

    def __init__(self, home, injector, nursery):
        self.app = App("shop", large_values=str(home / "values"))
        self.echo, self.linger = self.app.task(timeout=60)(echo), self.app.task(linger)
        self.home, self.injector, self.nursery = home, injector, nursery
        self.own, self.other, self.third, self.fourth = free_addresses(4)
        self.opened, self.ended, self.error = [], trio.Event(), None

    async def _run(self, command, options):
        is_subject.set(True)
        try:
            await command(self.app, options, self.opened)
        except Exception as error:  # noqa: BLE001  # The test judges it.
            self.error = error
        self.ended.set()

    def _start_member(self, **options):
        options |= {"data": self.home / "own", "listen": self.own, "profile": "fast", "workers": "1"}
        self.nursery.start_soon(self._run, node._run_member, node.NodeOptions(stop_at_eof=True, **options))

    def _start_worker(self, **options):
        options = worker.WorkerOptions(address=(self.other,), workers="1", stop_at_eof=True, **options)
        self.nursery.start_soon(self._run, worker._run_worker, options)

    async def _start_other(self, **options):
        async def run(task_status):
            at = {"listen": self.other, "profile": "fast", "workers": 0}
            async with App("shop").node(self.home / "other", **at, **options) as opened:
                task_status.started(opened.connection)
                await trio.sleep_forever()

        return await self.nursery.start(run)

    async def _arm_when_open(self):
        await wait_until(lambda: self.opened, "the start")
        await self._runs_a_job()
        self.injector.arm()

    async def _runs_a_job(self):
        assert await (await self.echo.aenqueue("a")).aresult(timeout=30) == "a"

    async def member(self, **options):
        self._start_member(**options)
        await self._arm_when_open()
        await self._runs_a_job()

    async def worker(self, **options):
        await self._start_other()
        self._start_worker(**options)
        await self._arm_when_open()
        await self._runs_a_job()

    async def with_pages(self):
        await self.member(http=self.third, dashboard=self.fourth)
        async with await trio.open_tcp_stream("127.0.0.1", int(self.fourth.split(":")[1])):
            await self.injector.struck.wait()
        async with httpx2.AsyncClient(timeout=30, verify=False) as browser:
            (await browser.get(f"http://{self.third}/metrics")).raise_for_status()
            (await browser.get(f"http://{self.fourth}/api/v1/queues")).raise_for_status()

    async def with_client(self):
        await self.member()
        async with open_client([self.own], cluster="shop") as client:
            with suppress(OperationError):
                await client.query("clock", {}, consistency="linearizable")
            assert (await client.status()).leader == 1

    async def with_peer(self):
        await self.member()
        other = await self._start_other(node_id=2, join=[self.own])
        await self.opened[0].connection.change_member(MemberChange(Action.ADD, 2, self.other))
        await wait_until(lambda: 2 in other.status_now().members and other.session_id, "the second member")

    async def with_large_jobs(self):
        self._start_member(snapshot_mib=4)
        self.injector.arm()
        await self._arm_when_open()
        for _ in range(1000):
            await self.echo.aenqueue(os.urandom(30_000))

    async def with_asyncio_job(self):
        task = self.app.task(timeout=60, runs_in="asyncio")(nap)
        await self.worker()
        await task.aenqueue()

    async def with_deleted_job(self):
        await self.worker(grace_period=1)
        job = await self.linger.aenqueue(str(mark := self.home / "mark"))
        await wait_until(mark.exists, "the job", 60)
        await job.adelete()

    async def joining(self):
        self._start_member(node_id=2, join=(self.other,))
        await wait_until(lambda: self.opened, "the start")
        self.injector.arm()
        other = await self._start_other()
        await other.change_member(MemberChange(Action.ADD, 2, self.own))
        await self._runs_a_job()

    async def waiting(self):
        self._start_member(rejoin_if_empty=True, members=(f"1={self.own},2={self.other},3={self.third}",))
        await wait_until(
            lambda: "member/empty_directory: trio.serve_listeners" in self.injector.seen, "the wait"
        )
        await trio.testing.wait_all_tasks_blocked()
        self.injector.arm()

    async def starting_worker(self):
        self.injector.arm()
        self._start_worker(exit_when_empty=True)
        await self._start_other()
        await self.ended.wait()

    async def worker_with_tls(self):
        authority, own = trustme.CA(), self.home / "own.pem"
        authority.cert_pem.write_to_path(self.home / "ca.pem")
        own.touch(0o600)
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
        await self._start_other(tls=TlsPaths(own, own, self.home / "ca.pem"))
        self._start_worker(tls_certificate=own, tls_key=own, tls_authority=self.home / "ca.pem")
        await self._arm_when_open()
        await self._runs_a_job()

    async def sharing_metrics(self):
        await self.member(http=self.third)
        is_subject.set(True)
        async with Monitor(self.third).serve_when_free():
            await self.injector.struck.wait()


@pytest.fixture
def stdin(monkeypatch):
    """Closing this file stops the command."""
    read, write = os.pipe()
    with open(read) as reader, open(write, "w") as writer:
        monkeypatch.setattr(sys, "stdin", reader)
        yield writer


@pytest.fixture
def injecting(tmp_path, monkeypatch, stdin):
    monkeypatch.setattr(side_work, "RESTART_SECONDS", 0.01)
    monkeypatch.setattr(node, "tune_gc", lambda: None)  # It would change the process of the tests.

    @asynccontextmanager
    async def opening(site):
        is_subject.set(False)
        trio.lowlevel.add_instrument(injector := Injector(site))
        with trio.fail_after(90):
            async with trio.open_nursery() as nursery:
                yield (situation := Situation(tmp_path, injector, nursery))
                await situation.ended.wait()
                nursery.cancel_scope.cancel()
        assert injector.struck.is_set()
        assert injector.seen <= LISTED

    return opening


def test_each_task_is_listed():
    files = [file for pattern in SOURCES for file in ROOT.glob(pattern)]
    found = {site for file in files for site in sites_in(file).values()}
    assert found == {site for site in LISTED if not site.startswith("client/gateway")}


@pytest.mark.trio
@pytest.mark.parametrize("site", GOES_ON)
async def test_error_of_side_work_is_logged_and_the_process_goes_on(site, injecting, stdin, caplog):
    async with injecting(site) as situation:
        await getattr(situation, GOES_ON[site])()
        await wait_until(lambda: "Injected" in caplog.text, "the line of the log")
        stdin.close()
    assert situation.error is None


@pytest.mark.trio
@pytest.mark.parametrize("site", STOPS)
async def test_other_error_ends_the_process_with_its_cause(site, injecting, caplog):
    async def prepare():
        with suppress(QuorkerError):  # The process may end at any step.
            await getattr(situation, STOPS[site])()

    async with injecting(site) as situation:
        situation.nursery.start_soon(prepare)
    assert situation.error is not None
    assert any(
        each.endswith(f"has stopped because of an error: Injected({site!r})") for each in caplog.messages
    )
