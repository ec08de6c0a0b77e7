"""Finds the calls that start trio tasks and threads, and raises an error in one of those tasks."""

import ast
import re
import sys
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from traceback import walk_stack

import outcome
import trio

ROOT = Path(__file__).parents[2]
SOURCE = (f"{ROOT}/app/", f"{ROOT}/transport/")
STARTS = re.compile(r".*\.(start_soon|spawn_system_task)|(.*nursery|block|beside)\.start|self\._?start")
NAME = r"(?:partial\(|lambda: )?(?:self\.)?([\w.]+)"
is_subject = ContextVar("is_subject", default=True)


class Injected(Exception):
    pass


async def forever(*_):
    await trio.sleep_forever()


@cache
def sites_in(file):
    """Return the calls of a file that start a task, by line, each as "folder/module: function"."""
    path, sites = Path(file), {}
    for call in ast.walk(ast.parse(path.read_text())):
        if isinstance(call, ast.Call) and call.args and STARTS.fullmatch(ast.unparse(call.func)):
            work = ast.unparse(call.args[-1 if ast.unparse(call.args[0]) == "keep_running" else 0])
            name = re.match(NAME, work)[1]
            sites[call.lineno] = f"{path.parent.name}/{path.stem}: {name}"
    return sites


def threads_in(path):
    """Yield each call or subclass of a file that makes a thread, as "folder/module: function"."""
    making = (
        r"(?:\bThread\(.*?target=|\bTimer\(.*?, |start_thread_soon\(|class (?=\w+\((?:threading.)?Thread\)))"
    )
    text = path.read_text()
    if "thread" in text:
        for name in re.findall(making + NAME, re.sub(r"([(,])\n +", r"\1 ", text).replace("( ", "(")):
            yield f"{path.parent.name}/{path.stem}: {name}"


class Injector(trio.abc.Instrument):
    """Once armed, raises `Injected` in one task of `site`, at the point where that task waits. A
    task that only holds a nursery runs no code, so its oldest child gets it if `descends`."""

    descends = True

    def __init__(self, site, spared=()):
        """A task is left alone if one of the sites in `spared` has started it through `site`."""
        self._spared = spared
        self.site, self.seen, self.struck = site, set(), trio.Event()
        self._tasks, self._is_armed = [], False

    def arm(self):
        self._is_armed = True
        self.after_task_step(None)

    def task_spawned(self, task):
        if not is_subject.get():
            return
        for frame, line in walk_stack(sys._getframe()):
            if (file := frame.f_code.co_filename).startswith(SOURCE):
                if (site := sites_in(file).get(line)) is None:
                    return
                self.seen.add(site)
                self._tasks += [task] * (site == self.site)
                if site in self._spared and task in self._tasks:
                    self._tasks.remove(task)

    def after_task_step(self, _):
        """Look after the step of any task, because a child begins to wait later than its parent."""
        for task in filter(self._aims_at, self._tasks):
            self._interrupt(task)

    def _interrupt(self, task):
        while (
            self.descends
            and task.child_nurseries
            and (nursery := task.child_nurseries[-1])._parent_waiting_in_aexit
            and nursery.child_tasks
        ):
            task = min(nursery.child_tasks, key=lambda each: each._counter)
        if task._abort_func is not None:
            task._attempt_abort(self._raise)

    def before_task_step(self, task):
        """Strike a task whose wait could not be interrupted."""
        if self._aims_at(task) and task.coro.cr_suspended and not task.child_nurseries:
            task._next_send = outcome.capture(self._raise)

    def _aims_at(self, task):
        return self._is_armed and not self.struck.is_set() and task in self._tasks

    def _raise(self):
        self.struck.set()
        raise Injected(self.site)
