"""Reads secrets and certificates in files, which are read again when they change.

Each handshake checks for changes, so a running cluster gets new ones without a stop. Open
connections keep what they began with.

Windows tools save a secret with a byte order mark, or as UTF-16. Such a file stands for its text,
so that it matches the same secret in a plain file. But version 0.2.0 uses the bytes of the file,
and a random binary secret can look like text by chance. So both forms are valid: a member accepts
either, and the dialling side offers both. A handshake has space for only two offers, so while there
is a next secret, the dialling side offers the two files as they are.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, Generic, TypeAlias, TypeVar

from quorker_core.errors import ConfigurationError
from quorker_core.text_files import decode_text
from quorker_core.wire.handshake import SECRET_BYTES_MIN, SECRETS_MAX, Secret, check_secrets
from quorker_transport.loggers import get_logger

log = get_logger("quorker.transport.credentials")

NEXT: Final = ".next"
"""Ends the name of the file with the next secret. A second line in the same file would not do:
secrets of 0.1.0 may contain newlines."""

T = TypeVar("T")


class FromFiles(Generic[T]):
    """Holds the value that `read` gets from the files at `paths`. If they change and reading fails,
    the last value stays."""

    def __init__(self, what: str, paths: tuple[Path, ...], read: Callable[[], T]) -> None:
        """Read the files, or raise the `ConfigurationError` of `read`. `what` names the value in
        the log."""
        self._what = what
        self._paths = paths
        self._read = read
        self._versions = self._failed_versions = self._find_versions()
        self._value = read()

    @property
    def value(self) -> T:
        versions = self._find_versions()
        if versions != self._versions:
            self._reload(versions)
        return self._value

    def _reload(self, versions: list[tuple[int, int, int] | None]) -> None:
        """Read the files again. A failed read is repeated at the next use, because its cause may
        lie outside the files, such as a lack of file descriptors."""
        try:
            self._value = self._read()
        except ConfigurationError as error:
            if versions != self._failed_versions:
                log.warning("%s; the %s read before stays in use", error, self._what)
            self._failed_versions = versions
        else:
            self._versions = versions  # taken before the read, so that a concurrent change is noticed later
            log.info("%s was read again: %s has changed", self._what, self._paths[0])

    def _find_versions(self) -> list[tuple[int, int, int] | None]:
        return [_version_of(path) for path in self._paths]


def _version_of(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns  # uses ctime, because `cp -p` keeps the mtime


Secrets: TypeAlias = tuple[bytes, ...] | FromFiles[tuple[bytes, ...]]


def open_secrets(given: Secret | Path | None) -> Secrets:
    """Return the secrets that are valid. Raises `ConfigurationError`."""
    if given is None:
        return ()
    if not isinstance(given, Path):
        return _with_text_forms(check_secrets((given,)), [given])
    path = given.absolute()
    successor = path.with_name(path.name + NEXT)
    return FromFiles("secret", (path, successor), partial(_read_secrets, path, successor))


def _read_secrets(path: Path, successor: Path) -> tuple[bytes, ...]:
    """Read the current secret from `path`, and the next secret from `successor`. The next secret is
    read first, so that it is not missed if its file is renamed to `path` meanwhile."""
    try:
        try:
            later = [successor.read_bytes()]
        except FileNotFoundError:
            later = []
        found = [path.read_bytes(), *later]
    except OSError as error:
        raise ConfigurationError(f"cannot read the secret file: {error}") from None
    secrets = _with_text_forms(check_secrets(found), found)
    if len(secrets) > SECRETS_MAX:
        log.warning(
            "%s or %s has a byte order mark or is UTF-16. While both files exist, this process can connect only to "
            "members that have one of them in the same encoding: save both as UTF-8 without a mark",
            *(path, successor),
        )
    return secrets


def _with_text_forms(secrets: tuple[bytes, ...], given: Sequence[Secret]) -> tuple[bytes, ...]:
    """Return the secrets, followed by the UTF-8 form of each secret that was saved in another text
    encoding."""
    texts = [_text_of(each if isinstance(each, bytes) else each.encode()) for each in given]
    return tuple(dict.fromkeys([*secrets, *(text for text in texts if len(text) >= SECRET_BYTES_MIN)]))


def _text_of(data: bytes) -> bytes:
    """Return the text as UTF-8, or nothing if the data is not text."""
    try:
        return decode_text(data).encode().strip()
    except UnicodeDecodeError:
        return b""
