"""Tells which clocks are wrong, and sets them right after the faults, as a time server would."""

from collections import Counter
from collections.abc import Iterable

from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.stories.events import EventKind


def tell_wrong_clocks(stack: ProgramStack) -> None:
    """Tell which clocks are wrong from the start, because no fault announces them."""
    for name, computer in stack.computers.items():
        if errors := computer.clock.errors():
            stack.world.tell(name, EventKind.NOTE, f"has a clock that {errors}", outlined=1)


def reset_clocks(stack: ProgramStack, injected: Iterable[Fault]) -> None:
    """Give each host and client the true rate and the true time. Beside an App, the recovery of
    the cluster sets the wall clocks instead, because its jobs must become due."""
    world = stack.world
    kept = _injected_jumps(injected)
    for name, process in stack.processes.items():
        if not isinstance(process, ProgramProcess):
            continue
        clock = process.computer.clock
        error_ms = 0 if stack.installation.has_cluster else clock.wall_offset_ms - kept[name]
        if error_ms or clock.rate_ppm:
            jump = f", by {-error_ms:+} ms" if error_ms else ""
            world.tell(name, EventKind.NOTE, f"gets its clock corrected{jump}", outlined=1)
        clock.jump_wall(-error_ms)
        if clock.rate_ppm:
            clock.set_rate(world.now_ns(), 0)
            process.wake()  # Its timers are due at other true times.


def _injected_jumps(injected: Iterable[Fault]) -> Counter[str]:
    """Return how far `inject` has moved each wall clock. These jumps stay, because a workload may
    skip a day in order to see in `check` what has expired."""
    jumps = Counter[str]()
    for fault in injected:
        if fault.kind is FaultKind.CLIENT_WALL_JUMP:
            jumps[f"c{fault.client}"] += fault.amount
        elif fault.kind in (FaultKind.WALL_JUMP, FaultKind.WALL_STEP):
            jumps[fault.host] += fault.amount
    return jumps
