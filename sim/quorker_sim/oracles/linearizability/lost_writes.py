"""Names the writes whose loss explains an answer that fits no order.

The search stops at the first call that fits nowhere. That is often a read, long after the harm. So
the longest valid order is repeated without some writes, until that call fits. A bug loses one
write, or all writes since some moment, as a crash does.
"""

from collections.abc import Callable, Collection, Hashable
from contextlib import suppress
from typing import Any, Final, Protocol

from quorker_core.member.state_machine import MachineError
from quorker_sim.oracles.linearizability.histories import Operation
from quorker_sim.oracles.linearizability.search import Judgement

WRITES_MAX: Final = 50  # the latest that are tried, because each try repeats the calls after it


class Replayable(Protocol):
    def start(self) -> Hashable: ...

    def step(self, state: Any, operation: Operation, /) -> Hashable | None: ...

    def effect(self, state: Any, operation: Operation, /) -> Hashable | None: ...


def lost_writes(
    model: Replayable, judgement: Judgement, is_of_client: Callable[[Operation], bool]
) -> list[Operation]:
    """Return few acknowledged writes without which a stuck call fits, or none."""
    placed = judgement.placed
    states = [model.start()]
    for each in placed:
        states.append(model.step(states[-1], each))
    stuck = [each for each in judgement.stuck if each.returned is not None and is_of_client(each)]
    writes = [at for at, each in enumerate(placed) if states[at] != states[at + 1] and is_of_client(each)][
        -WRITES_MAX:
    ]
    if not stuck:
        return []
    unanswered = {at for at in writes if placed[at].returned is None}  # They need not have happened.
    writes = [at for at in writes if at not in unanswered]
    first_answer = min(stuck, key=lambda each: each.returned or 0)  # A later one may be right.

    def fits_without(lost: Collection[int]) -> bool:
        return fits_without_all(lost) or (bool(unanswered) and fits_without_all({*lost, *unanswered}))

    def fits_without_all(lost: Collection[int]) -> bool:
        state = states[first := min(lost)]
        with suppress(MachineError):  # The model may not expect this order.
            for at in range(first, len(placed)):
                state = state if at in lost else model.effect(state, placed[at])
            return model.step(state, first_answer) is not None
        return False

    ends = range(len(writes) - 1, -1, -1)
    tries = [*([writes[at]] for at in ends), *(writes[at:] for at in ends[1:])]
    lost = next(filter(fits_without, tries), list[int]())
    for at in [*lost]:  # Some of the latest writes may have nothing to do with the answer.
        if (fewer := [each for each in lost if each != at]) and fits_without(fewer):
            lost = fewer
    return [placed[at] for at in lost]
