"""Explains to operators why members cannot be reached."""

import os
import re
import socket
import ssl
from collections.abc import Generator
from contextlib import contextmanager

from quorker_core.errors import IdentityMismatch
from quorker_transport.connection import Status


def reason_of(error: BaseException) -> str:
    """Return why a connection failed: the message of the system, without the address."""
    cause = error
    while not getattr(cause, "errno", None) and (inner := _inner(cause)) is not None:
        cause = inner
    number = getattr(cause, "errno", None)
    # The error numbers of `ssl` are not those of the operating system.
    if not isinstance(number, int) or isinstance(cause, ssl.SSLError):
        return str(error) or type(error).__name__
    is_of_system = number > 0 and not isinstance(cause, socket.gaierror)
    text = os.strerror(number) if is_of_system else str(getattr(cause, "strerror", cause))
    return text[:1].lower() + text[1:]


def is_silent(why: str) -> bool:
    """Return whether a reason says that the member's machine accepts connections, but that its
    process does not answer. A disk that hangs looks like this, and a broken network rarely does."""
    return bool(re.search("connected, but silent|no handshake within|nothing was heard|took nothing", why))


def _inner(error: BaseException) -> BaseException | None:
    """Return the first cause: trio tries each address of a name, and groups the errors."""
    if isinstance(error, BaseExceptionGroup):
        group: BaseExceptionGroup[BaseException] = error  # pyright: ignore[reportUnknownVariableType]  # pyright cannot infer the type argument
        return group.exceptions[0]
    return error.__cause__


def out_of_reach(status: Status) -> str:
    """Return the voting members that this one cannot reach, with addresses and reasons; "" if
    none."""
    addresses = dict(status.addresses)
    missing = [(node, why) for node, why in status.unreachable if node in status.members]
    if not missing:
        return ""
    named = ", ".join(
        f"{node} at {addresses.get(node) or 'an unknown address'} ({why})" for node, why in missing
    )
    return f"{len(missing)} of {len(status.members)} members cannot be reached: {named}"


@contextmanager
def naming_this_side(who: str) -> Generator[None]:
    """Add `who`, the name of this side, to an `IdentityMismatch` from the block. The other side
    knows only this cluster's id."""
    try:
        yield
    except IdentityMismatch as error:
        raise IdentityMismatch(f"{error} (here: {who})") from error
