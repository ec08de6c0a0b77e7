"""Defines what the grant of a durable job tells its worker."""

from __future__ import annotations

from typing import Final, NamedTuple

STEPS_HEADER: Final = "quorker-steps"
"""The store adds this header to the grant of a durable job. `JobGrant.steps` decodes it."""


class StepsGrant(NamedTuple):
    """Describes a durable job at its grant. `generation` rises whenever steps need new ids.
    `closing` is "cancel" or "failure" if this run must undo the job's steps."""

    version: int
    generation: int
    records: int
    closing: str = ""

    @property
    def header(self) -> tuple[str, str]:
        return STEPS_HEADER, ",".join(map(str, self))


def steps_in(headers: tuple[tuple[str, str], ...]) -> StepsGrant | None:
    """Decode the `STEPS_HEADER` among the headers of a grant, if there is a valid one."""
    *numbers, closing = dict(headers).get(STEPS_HEADER, "").split(",")
    if len(numbers) != 3 or not all(map(str.isdecimal, numbers)):
        return None
    version, generation, records = map(int, numbers)
    return StepsGrant(version, generation, records, closing)
