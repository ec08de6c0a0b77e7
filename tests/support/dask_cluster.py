"""Starts a real `dask scheduler` and `dask worker` processes, on loopback only."""

import json
import os
import subprocess
import sys
import time
from contextlib import suppress

import psutil

HOST = "127.0.0.1"
ONLY_LOOPBACK = f"""
import sys
def refuse(event, args):
    if event == "socket.connect" and isinstance(args[1], tuple) and args[1][0] != {HOST!r}:
        raise RuntimeError(f"a test tried to reach {{args[1]}}")
sys.addaudithook(refuse)
"""
# Without this address, Dask looks up the route to a public one, even if it is given a host.
DASK = f"""{ONLY_LOOPBACK}
import distributed.comm.inproc, dask.__main__
distributed.comm.inproc.global_manager._ip = {HOST!r}
dask.__main__.main()
"""
LISTENING = ["--host", HOST, "--no-dashboard", "--dashboard-address", f"{HOST}:0"]
WAIT_SECONDS = 500  # This only ends a test that hangs.


def wait_for(condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition never came true"
        time.sleep(0.05)
    return value


def is_running(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


class DaskCluster:
    """Its processes run in `folder`, which has none of the user's files."""

    def __init__(self, folder, *options, python=sys.executable):
        self.folder, self.processes, self.workers = folder, [], {}
        self._options = options
        self._python = python

    def __enter__(self):
        file = self.folder / "scheduler.json"
        self.scheduler = self._start("scheduler", ["scheduler", "--port", "0", "--scheduler-file", file])
        try:
            wait_for(lambda: file.exists() and file.read_text().endswith("}"))
        except BaseException:
            self.__exit__()
            raise
        self.address = json.loads(file.read_text())["address"]
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()

    def add_workers(self, *names, setup="", variables=None, options=()):
        """Start workers with one thread each. `setup` is code that they run first."""
        for name in names:
            words = ["worker", self.address, "--name", name, "--nthreads", "1", "--no-nanny", *options]
            self.workers[name] = self._start(name, [*words, "--local-directory", "."], setup, variables)
        wait_for(lambda: all("Registered to" in (self.folder / f"{name}.log").read_text() for name in names))

    def descendants(self, *names):
        """Return the processes that these workers, or all, have started."""
        workers = [psutil.Process(self.workers[name].pid) for name in names or self.workers]
        return [each for worker in workers for each in worker.children(recursive=True)]

    def _start(self, name, words, setup="", variables=None):
        command = [self._python, "-c", setup + DASK, *words, *LISTENING, *self._options]
        with (self.folder / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                command, cwd=self.folder, env=os.environ | (variables or {}), stdout=log, stderr=log
            )
        self.processes.append(process)
        return process
