"""Holds the short names that the story of a scenario gives to jobs and tokens, so that the run's
pictures, tables and timeline can use the same names."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from quorker_sim.world.phrases import listed

_NAMED: Final = re.compile(r"\btoken (\d+)\b|(?:\bjob )?\b(\w{13})\b")  # A job id has 13 characters.
_SHORTENED: Final = re.compile(r"\btoken …(\d+)")  # An explanation shows only the last digits.


def later_name(lane: str, start: int) -> str:
    """Return the name of a restarted client's session. Each start of a real client has a new name,
    so its former session lasts until it expires."""
    return f"{lane}#{start}"


def lane_of(session_name: str) -> str:
    return session_name.partition("#")[0]


@dataclass(slots=True)
class Names:
    """Maps job ids to letters, and tokens to small numbers. What the story does not name keeps its
    id or its number."""

    jobs: dict[str, str] = field(default_factory=dict[str, str])
    tokens: dict[int, int] = field(default_factory=dict[int, int])

    def job(self, job_id: str) -> str:
        return self.jobs.get(job_id, job_id)

    def token(self, token: int) -> int:
        return self.tokens.get(token, token)

    def renamed(self, text: str) -> str:
        """Return a text of the trace with the story's names."""
        return _NAMED.sub(self._name_of, text) if self.jobs or self.tokens else text

    def with_key(self, text: str) -> str:
        """Return a text of the trace, and a last line with the story's names for what it names."""
        names = {found[2] or found[0]: self._name_of(found) for found in _NAMED.finditer(text)}
        for digits in _SHORTENED.findall(text):
            numbers = [number for token, number in self.tokens.items() if str(token).endswith(digits)]
            if len(numbers) == 1:
                names[f"token …{digits}"] = f"token {numbers[0]}"
        pairs = [f"{long} is {name}" for long, name in names.items() if not name.endswith(long)]
        return f"{text}\nIn the story, {listed(pairs)}." if pairs else text

    def _name_of(self, found: re.Match[str]) -> str:
        if found[1]:
            return f"token {self.token(int(found[1]))}"
        return f"job {self.jobs[found[2]]}" if found[2] in self.jobs else found[0]
