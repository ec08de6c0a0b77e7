"""The recipe for two clusters works as printed, with a worker process for each cluster."""

import os
import re
import runpy
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from quorker import App, InvalidInput, NotApplied, Unknown
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import until

PAGE = Path(__file__).parents[3] / "docs/operate/two-clusters.md"
PATIENCE_SECONDS = 120


@contextmanager
def worker(name, folder, addresses):
    variables = {f"{each.upper()}_ADDRESS": address for each, address in addresses.items()}
    command = [sys.executable, "-m", "quorker", "worker", f"tasks:{name}", "--workers=1", "--stop-at-eof"]
    command += ["--address", addresses[name]]
    with subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdin=subprocess.PIPE):
        yield


@pytest.mark.slow
def test_sharding_example_spreads_tenants_moves_them_and_survives_the_loss_of_one_cluster(tmp_path):
    (code,) = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    (tmp_path / "tasks.py").write_text(code)
    page = runpy.run_path(tmp_path / "tasks.py")
    east, west, start_sync, find_job = (page[name] for name in ("east", "west", "start_sync", "find_job"))
    addresses = dict(zip(page["APPS"], free_addresses(2), strict=True))

    def result(reference):
        return find_job(reference).result(PATIENCE_SECONDS)

    def mails(app):
        return list(app.monitoring.jobs(task="send_mail", state="succeeded"))

    with ExitStack() as stack, ExitStack() as west_member:
        for name, owner in (("east", stack), ("west", west_member)):
            owner.enter_context(App(name).node(tmp_path / name, listen=addresses[name], workers=0))
        for name, app in page["APPS"].items():
            stack.enter_context(app.connect(addresses[name], wait=False))
        workers = stack.enter_context(ExitStack())
        for name in addresses:
            workers.enter_context(worker(name, tmp_path, addresses))

        acme, other = start_sync("acme"), start_sync("other")
        assert (acme[:5], other[:5]) == ("west/", "east/")
        assert (result(acme), result(other)) == ("acme is in sync", "other is in sync")
        until(lambda: len(mails(east)) == 2, "the mails of both tenants in east", PATIENCE_SECONDS)
        assert not list(west.monitoring.jobs(task="send_mail"))

        # A unique key holds within a cluster, and no call spans both.
        tasks = [task.using(unique="once", delay="1h") for task in page["SYNC_ACCOUNT"].values()]
        assert [task.enqueue("x").existed for task in tasks * 2] == [False, False, True, True]
        with pytest.raises(InvalidInput):
            east.enqueue_many([task.call("x") for task in tasks])

        # The tenant moves. Its new job waits while the old cluster drains.
        east.queues.pause("sync")
        old = start_sync("acme")
        page["HOMES"]["acme"] = "east"
        new = start_sync("acme")
        assert (result(old), find_job(new).state()) == ("acme is in sync", "Enqueued")
        east.queues.resume("sync")
        assert result(new) == "acme is in sync"

        west_member.close()
        assert result(start_sync("acme")) == "acme is in sync"
        with pytest.raises((NotApplied, Unknown)):
            page["SYNC_ACCOUNT"]["west"].using(enqueue_timeout=0.2).enqueue("acme")
        workers.close()
