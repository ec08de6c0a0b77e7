"""Connects the calls of a file that name each other with `name`, `after` and `batch`.

Each named job and each batch gets a number, its handle. A name stands for the latest earlier call
that has it, so a repeated line can extend a chain. The first call that names a batch opens its
block. The calls of the same instant and caller that follow it directly are in that block too, and
the last one enqueues them all. Later calls join the existing batch.

A call needs only the answers to earlier calls, so calls cannot wait for each other in a circle.
"""

from collections.abc import Iterable
from dataclasses import replace
from itertools import count
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_sim.cluster.cases.deployments.task_calls import COLLECTED, ENDS_BLOCK, TaskCall
from quorker_sim.cluster.cases.deployments.values import advice
from quorker_sim.cluster.cases.operations import DeploymentOp, TaskOp

CHAIN_MAX: Final = 100  # The oracles follow a chain by recursion.


def connected(ops: Iterable[tuple[DeploymentOp, str]]) -> list[DeploymentOp]:
    """Return the operations with handles in place of names. Each comes with its `name`, or ""."""
    calls = _Calls()
    for op, name in ops:
        calls.add(op, name)
    calls.end_block()
    return calls.ops


class _Calls:
    def __init__(self) -> None:
        self.ops: list[DeploymentOp] = []
        self._numbers = count(1)
        self._jobs: dict[str, int] = {}  # the handles, by name
        self._batches: dict[str, int] = {}
        self._lengths: dict[int, int] = {}  # of the chain that ends at each handle
        self._block: list[int] = []  # the positions in `ops` of the open block
        self._opener: tuple[int, int, int] | None = None  # its time, caller and batch

    def add(self, op: DeploymentOp, name: str) -> None:
        if isinstance(op, TaskOp) and op.call:
            op = replace(op, call=self._connect(op, TaskCall.of(op.call), name).encoded())
        self.ops.append(op)

    def end_block(self) -> None:
        if self._block:
            last = self.ops[self._block[-1]].of(TaskOp)
            call = TaskCall.of(last.call)._replace(step=ENDS_BLOCK)
            self.ops[self._block[-1]] = replace(last, call=call.encoded())
        self._block = []
        self._opener = None

    def _connect(self, op: DeploymentOp, call: TaskCall, name: str) -> TaskCall:
        call = self._with_batch(op, self._with_parent(call))
        if call.after and call.after == call.batch:
            raise InvalidInput(f"{call.where}.using: the job would wait for its own batch; leave `batch` out")
        if name in self._batches:
            raise InvalidInput(f"{call.where}.name: {name!r} is the name of a batch; choose another")
        if name:
            self._jobs[name] = next(self._numbers)
            call = call._replace(handle=self._jobs[name])
        length = self._lengths.get(call.after, 0) + 1
        if length > CHAIN_MAX:
            raise InvalidInput(
                f"{call.where}.using: a chain may have {CHAIN_MAX} jobs; make this one shorter"
            )
        for handle in filter(None, (call.handle, call.batch)):
            self._lengths[handle] = max(length, self._lengths.get(handle, 0))
        return call

    def _with_parent(self, call: TaskCall) -> TaskCall:
        if "after" not in call.using:
            if "on" in call.using:
                raise InvalidInput(f"{call.where}.using: `on` says how `after` must end; add `after`")
            return call
        name = call.using["after"]
        handle = self._jobs.get(name) or self._batches.get(name)
        if handle is None:
            known = [*self._jobs, *self._batches][-10:]
            others = f", or {advice(name, known)}" if known else ""
            raise InvalidInput(
                f"{call.where}.using.after: no earlier call or batch has the name {name!r}; "
                f'add name = "{name}" to the `enqueue` that this job follows{others}'
            )
        using = {key: value for key, value in call.using.items() if key != "after"}
        return call._replace(using=using, after=handle)

    def _with_batch(self, op: DeploymentOp, call: TaskCall) -> TaskCall:
        name = call.using.get("batch")
        if name in self._jobs:
            raise InvalidInput(f"{call.where}.using.batch: {name!r} is the name of a job; choose another")
        if self._opener != (op.at_ns, op.node, self._batches.get(name or "")):
            self.end_block()
        if name is None:
            return call
        if name not in self._batches:
            self._batches[name] = next(self._numbers)
            self._opener = op.at_ns, op.node, self._batches[name]
        if not self._opener:
            return call._replace(batch=self._batches[name])
        if len(self._block) == JOBS_PER_COMMAND_MAX:
            raise InvalidInput(
                f"{call.where}.using.batch: {name!r} would begin with more than {JOBS_PER_COMMAND_MAX} jobs; "
                "let the others join it with a later `at`"
            )
        self._block.append(len(self.ops))
        return call._replace(batch=self._batches[name], step=COLLECTED)
