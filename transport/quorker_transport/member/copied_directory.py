"""Keeps copies of a data directory from taking the place of its member (decision 96).

A copy has the id of its directory, and after its start a higher incarnation than the original. So
the other members cannot tell it from a member that has restarted. Addresses cannot decide either,
because options go out of date and a member may be known by several names. Instead, a member that
does not listen at its last known address asks who answers there. If that is a process with the same
directory id, this directory is a copy.

An older copy that was put back is refused by the other members, because its incarnation is too low.
Each start raises the incarnation, so a supervisor's restarts would soon overcome that. The file
REFUSED therefore keeps the refused incarnation, which the member shows until it is admitted.
"""

import re
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from quorker_core.disk.filesystem import GuardedFileSystem
from quorker_core.disk.identity import IDENT, Identity
from quorker_core.disk.storage_open import read_identity
from quorker_core.errors import IdentityMismatch, QuorkerError
from quorker_core.wire.handshake import Hello, PeerIdentity
from quorker_core.wire.requests import DiallerRole
from quorker_transport.loggers import get_logger
from quorker_transport.machine import LockedDirectory
from quorker_transport.member.config import NodeConfig
from quorker_transport.network.address_book import AddressBook, read_hints, replace_hints
from quorker_transport.network.credential_files import open_secrets
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.network.handshake import ConnectionRefused, Credentials, handshake_dialled
from quorker_transport.network.peers import dialled
from quorker_transport.network.sockets import connect_tcp, look_up
from quorker_transport.network.stream import ConnectionLost
from quorker_transport.network.tls import Tls

log = get_logger("quorker.transport.node")

ASK_SECONDS: Final = 1.0  # A start waits this long if the former address drops packets, as a pod's does.
REFUSED: Final = "REFUSED"
_REFUSED_LINE: Final = re.compile(rb"([0-9a-f]{32}) ([0-9]{1,18}) ([0-9]{1,18})\n")


async def check_original(config: NodeConfig, files: LockedDirectory) -> None:
    """Raise `IdentityMismatch` if this directory is a copy that would dial the members of its
    running original, or that claims to have moved. Warn of any other copy. Nothing is written."""
    former = AddressBook(config.data_dir, {})
    book = AddressBook(config.data_dir, config.members)
    own = config.node_id
    others = former.known - {config.node_id}
    address = former.where(own, 0)
    if others and address not in ("", config.listen) and await _runs_at(address, config, files):
        found = f"node {own} still runs at {address}, so its data directory was copied to {config.data_dir}"
        remedy = (
            "To move the member, stop it first. To make a separate cluster, such as for staging, run "
            f"`quorker restore {shlex.quote(str(config.data_dir))} NEW_DIRECTORY --paused`, and start one "
            "member with `--data NEW_DIRECTORY`"
        )
        if config.moved or any(book.where(node, 0) == former.where(node, 0) for node in others):
            raise IdentityMismatch(f"{found}. The copy would disturb that cluster. {remedy}")
        log.warning("%s. Both clusters will issue the same job ids and fencing tokens. %s", found, remedy)
    elif book.is_overruled and not config.moved:
        log.warning(
            "node %s ignores the given members, because its cluster has stored other addresses for all of "
            "them. If the members have moved, give their new addresses with --moved. "
            "If %s is a copy, stop this member, and restore the copy as a new cluster instead",
            *(own, config.data_dir),
        )


async def _runs_at(address: str, config: NodeConfig, files: LockedDirectory) -> bool:
    """Return whether a member with the same directory id answers at `address`. If the directory or
    the options are invalid, a later step of the start reports that."""
    if IDENT not in files.listdir(""):
        return False
    with suppress(OSError, ConnectionLost, ConnectionRefused, QuorkerError):
        identity = read_identity(GuardedFileSystem(files))
        endpoint = parse_endpoint(address)
        credentials = Credentials(open_secrets(config.secret), Tls(config.tls) if config.tls else None)
        hello = Hello(DiallerRole.OBSERVER, PeerIdentity(identity.cluster_id))
        hosts = await look_up(endpoint)
        with trio.move_on_after(ASK_SECONDS):
            async with dialled(connect_tcp(endpoint, hosts)) as stream:
                framed = await handshake_dialled(stream, credentials, hello, endpoint.host)
                return framed.established.remote.dir_uuid == identity.dir_uuid
    return False


class RefusedStarts:
    """Keeps refused starts from counting. `incarnation` is the one to show to the other members.

    The file also names the start that wrote it, and holds only for the next one, because a version
    that ignores the file may have run in between.
    """

    def __init__(self, data_dir: Path, identity: Identity, *, rejoins: bool) -> None:
        self.incarnation = identity.incarnation
        self._path = data_dir / REFUSED
        self._identity = identity
        self._is_kept = False
        found = _REFUSED_LINE.fullmatch(read_hints(self._path))
        before = identity.dir_uuid.hex(), identity.incarnation - 1
        if found and (found[1].decode(), int(found[2])) == before and not rejoins:
            self.incarnation = int(found[3])
            self.on_refused()

    def on_refused(self) -> None:
        self._is_kept = True
        self._save(f"{self._identity.dir_uuid.hex()} {self._identity.incarnation} {self.incarnation}\n")

    def on_admitted(self) -> None:
        if self._is_kept:
            self._is_kept = False
            self._save("")

    def _save(self, line: str) -> None:
        try:
            replace_hints(self._path, line.encode())
        except OSError as error:
            log.warning("%s could not be written: %s", self._path, error)
