"""Lets a member without a secret serve only the user who started it (decision 193).

All users of a machine can reach a port on loopback. So such a member writes a *local secret* into
its data directory, and names that file in the handshake. The other side reads the file, and both
prove that they know the secret. Only the member's user and root can do that.

The path comes from a party that is not authenticated yet. So the dialling side reads only a file
with the name and the form of a local secret, and only for a member on loopback. It believes a proof
only if no other user could have chosen or read that file.
"""

import errno
import os
import re
import stat
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from secrets import token_hex
from typing import Final, NamedTuple

import trio

from quorker_core.wire.handshake import LocalSecret
from quorker_transport.syncs import sync_file
from quorker_transport.systems import IS_WINDOWS

LOCAL_SECRET: Final = "local.secret"
_PREFIX: Final = b"quorker local secret "
_FORM: Final = re.compile(_PREFIX + rb"[0-9a-f]{64}")
_BYTES_MAX: Final = 128
_PASSING_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)


class Protection(NamedTuple):
    """Says who can read a file: its owner, and others by these bits of its mode. They are 0, except
    on a file system without modes."""

    owner: int
    bits_of_others: int


class LocalTrust:
    """Reads the local secrets of the members that one process dials.

    Another user can listen at the address of a stopped member. So once `protection` is set, each
    member must prove a secret whose file is protected in that way. A member sets it from its own
    file. A client `learns` it from the first member that demands a proof.
    """

    def __init__(self, protection: Protection | None = None, *, learns: bool = True) -> None:
        self.protection = protection
        self._learns = learns

    def read(self, path: bytes) -> tuple[bytes, Protection] | None:
        """Return the secret that a member has named, or None if this process cannot read or must
        not use it. Raises `OSError` if a later attempt may succeed."""
        found = _read(path)
        return found if found and self.protection in (None, found[1]) else None

    def on_demanded(self, protection: Protection | None) -> None:
        if self._learns and self.protection is None:
            self.protection = protection


def trust_of_member(own: LocalSecret | None) -> LocalTrust:
    """Return the trust with which a member dials the others. Raises `OSError`."""
    if own is None or not own.is_required:
        return LocalTrust(learns=False)
    return LocalTrust(_protection_of(os.stat(own.path)))


def is_on_this_machine(stream: trio.abc.Stream) -> bool:
    """Return whether the connection leads to a member whose files this process may see. Members do
    not run on Windows, where a path could also lead to another machine."""
    if IS_WINDOWS or not isinstance(stream, trio.SocketStream):
        return False
    try:
        return ip_address(stream.socket.getpeername()[0]).is_loopback
    except OSError, ValueError, IndexError:  # It is closed, or a unix socket.
        return False


def write_local_secret(directory: Path, *, is_required: bool) -> LocalSecret | None:
    """Give a locked data directory a new secret, so that a copy of the directory opens nothing.
    On a full disk, the old secret stays. If there is none either, raise `OSError` if a
    secret `is_required`, and otherwise return None."""
    path = os.fsencode(os.path.join(os.path.realpath(directory), LOCAL_SECRET))
    value = _PREFIX + token_hex(32).encode()
    try:
        _replace(path, value)
    except OSError:
        found = _read(path)
        if found is not None and found[1] == Protection(os.geteuid(), 0):
            return LocalSecret(path, found[0], is_required)
        if is_required:
            raise
        return None
    return LocalSecret(path, value, is_required)


def _replace(path: bytes, value: bytes) -> None:
    new = path + b".new"
    try:
        with suppress(FileNotFoundError):
            os.unlink(new)
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(value)
            file.flush()
            sync_file(file.fileno())  # A start after a power cut may find the disk full.
        os.replace(new, path)
    except OSError:
        with suppress(OSError):
            os.unlink(new)
        raise


def _read(path: bytes) -> tuple[bytes, Protection] | None:
    if not (path.startswith(b"/") and path.endswith(f"/{LOCAL_SECRET}".encode())) or b"\0" in path:
        return None
    try:
        handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError as error:
        if error.errno in _PASSING_ERRORS:
            raise
        return None
    try:
        status = os.fstat(handle)
        value = os.read(handle, _BYTES_MAX) if stat.S_ISREG(status.st_mode) else b""
    finally:
        os.close(handle)
    return (value, _protection_of(status)) if _FORM.fullmatch(value) else None


def _protection_of(status: os.stat_result) -> Protection:
    return Protection(status.st_uid, status.st_mode & 0o066)
