"""Declares schedules that fire rarely, and checks their coming slots against the calendar."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Final
from zoneinfo import ZoneInfo

from quorker_sim.real.application.calls import Call
from quorker_sim.real.application.program import Program
from quorker_sim.real.application.timeline import HEADER, require
from quorker_sim.world.randomness import Stream

AT_ITS_TIME: Final = "not before it is due [T6]"
ZONES: Final = ("Europe/Berlin", "America/New_York", "Australia/Sydney")
EXPRESSIONS: Final[Mapping[str, Callable[[datetime], bool]]] = {
    "30 2 * MAR,APR,OCT SUN": lambda at: at.month in (3, 4, 10) and at.weekday() == 6 and at.hour in (2, 3),
    "*/30 1-3 25-31 3,10 *": lambda at: at.month in (3, 10) and at.day >= 25 and at.minute % 30 == 0,
    "0 12 L 2-4 *": lambda at: at.month in (2, 3, 4) and (at + timedelta(days=1)).day == 1 and at.hour == 12,
}
"""Says which local times an expression may yield. A time that the clock skips moves to its end."""


async def check_calendar(program: Program, name: str, draw: Stream) -> None:
    schedules, expression, zone = program.app.schedules, draw.choice([*EXPRESSIONS]), draw.choice(ZONES)
    call = program.prepare(Call(name, "plain"), headers={HEADER: name})
    await schedules.aset(
        name, call, cron=expression, tz=zone if draw.below(2) else ZoneInfo(zone), misfire="skip"
    )
    slots = await schedules.anext(name, 60)
    wrong = [each for each in slots if not EXPRESSIONS[expression](each.astimezone(ZoneInfo(zone)))]
    wrong += [later for first, later in pairwise(slots) if later.astimezone(UTC) <= first.astimezone(UTC)]
    require(len(slots) == 60 and not wrong, AT_ITS_TIME, f"{expression} in {zone} has the slots {wrong}")
    await schedules.aremove(name)
