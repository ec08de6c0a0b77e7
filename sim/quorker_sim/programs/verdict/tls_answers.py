"""Shows the judge and the story what a program sends over TLS, before it is encrypted."""

from collections.abc import Callable
from typing import Any, Final

from quorker_sim.programs.network.http_story import tell_plain_text
from quorker_sim.programs.processes.process import here


def _write(real: Any, tls: object, data: bytes) -> int:
    size: int = real(tls, data)  # A write that raises is repeated, and must count only once.
    here().errors.on_sent(here(), data)
    tell_plain_text(here(), tls, bytes(data)[:size])
    return size


TLS_ANSWERS: Final[dict[str, Callable[..., Any]]] = {"ssl:SSLObject.write": _write}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
