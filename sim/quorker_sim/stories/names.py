"""Holds the short names that the story of a scenario gives to jobs and tokens, so that the run's
pictures, tables and timeline can use the same names."""

import re
from collections import Counter
from dataclasses import dataclass, field
from string import ascii_uppercase
from typing import Final

from quorker_sim.world.phrases import listed
from quorker_sim.world.text import Tag, Text, rewritten

LONG_NUMBER: Final = 10**16
_ID: Final = re.compile(r"\btoken …?\d+|\b\w{13}\b")  # A job id has 13 characters.


def shortened_number(number: int) -> str:
    """Keep only the last digits of a long token or session, which may have 19."""
    return f"…{str(number)[-7:]}" if number >= LONG_NUMBER else str(number)


def job_letter(number: int) -> str:
    """Return the name of the job with this number from 0: A to Z, then A1, and so on."""
    rounds, letter = divmod(number, len(ascii_uppercase))
    return f"{ascii_uppercase[letter]}{rounds or ''}"


def later_name(lane: str, start: int) -> str:
    """Return the name of a restarted client's session. Each start of a real client has a new name,
    so its former session lasts until it expires."""
    return f"{lane}#{start}"


def lane_of(session_name: str) -> str:
    return session_name.partition("#")[0]


def process_lane(holder: str) -> str:
    """Return the lane of a session's holder. The session `node-2` of a member has the lane `n2`."""
    return holder.replace("node-", "n")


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
        """Return a text of the trace with the story's names for jobs and tokens."""
        return str(rewritten(text, self.name_for))

    def name_for(self, part: Text) -> str | None:
        """Return the name of a job, a batch or a token, or None if the part has none."""
        if part.tag in (Tag.JOB, Tag.BATCH) and part.value in self.jobs:
            return f"{part.tag} {self.jobs[str(part.value)]}"
        if part.tag is Tag.TOKEN and part.value in self.tokens:
            return f"token {self.tokens[int(part.value)]}"
        return None

    def with_key(self, text: str) -> str:
        """Return printed lines, and a last line with the story's names for the ids in them."""
        names = {job: f"job {name}" for job, name in self.jobs.items()}
        names |= {f"token {token}": f"token {number}" for token, number in self.tokens.items()}
        endings = Counter(map(shortened_number, self.tokens))
        for token, number in self.tokens.items():
            if endings[shortened_number(token)] == 1:
                names[f"token {shortened_number(token)}"] = f"token {number}"
        printed = dict.fromkeys(each for each in _ID.findall(text) if each in names)
        pairs = [f"{each} is {names[each]}" for each in printed if not names[each].endswith(each)]
        return f"{text}\nIn the story, {listed(pairs)}." if pairs else text
