"""Replaces the ids in a text of the trace by the names of a failure's story."""

from __future__ import annotations

import re
from typing import Final

from quorker_sim.stories.narration.sentences import in_full_names
from quorker_sim.stories.narration.store_steps import FailureNarration
from quorker_sim.stories.subjects import JOB

_CALL: Final = re.compile(r"\bcall \d+ of session (\d+)")
_SESSION: Final = re.compile(r"\b(its |the )?session(?:_ids)? (\d+)")
_TOKEN: Final = re.compile(r"(\btoken )?(?<![\w.])(\d{5,})\b(?![.]\d| (?:ms|bytes)\b)")
_JOB: Final = re.compile(rf"(?:\bjob(?:_id)? )?({JOB.pattern})|\bjob(?:_id)? ([\w-]+)")
_LONG: Final = re.compile(r"\b\d{11,}(\d{4})\b")  # such as the random number that opens a session


def in_story_names(text: str, narration: FailureNarration) -> str:
    board, ledger = narration.board, narration.ledger

    def call(found: re.Match[str]) -> str:
        name = f"the `{narration.calls[found[0]][0]}`" if found[0] in narration.calls else "a"
        return f"{name} call of {narration.who(int(found[1]))}"

    def session(found: re.Match[str]) -> str:
        return "its session" if found[1] == "its " else narration.session_words(int(found[2]))

    def token(found: re.Match[str]) -> str:
        number = int(found[2])
        if found[1] or number in ledger.leases or number in ledger.tickets:
            return f"token {board.token(number)}"
        return narration.session_words(number) if number in ledger.sessions else found[0]

    def job(found: re.Match[str]) -> str:
        is_job = found[1] or found[2] in board.names.jobs
        return f"job {board.name(found[1] or found[2])}" if is_job else found[0]

    text = _SESSION.sub(session, _JOB.sub(job, _CALL.sub(call, text)))
    text = _LONG.sub(r"…\1", _TOKEN.sub(token, text))
    text = re.sub(r"\b[Ww]orker 0\b", "an unknown client", text)  # See `Ledger.worker`.
    return in_full_names(re.sub(r"\bbatch(?:_id)? job\b", "batch", text))
