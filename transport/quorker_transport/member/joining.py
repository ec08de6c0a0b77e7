"""Joins a cluster: polls the `--join` addresses until an operator adds this node.

After `quorker member add`, the leader connects to this node and sends it everything.
"""

from collections.abc import Callable, Sequence
from typing import Final

import trio

from quorker_core.raft.messages import NodeId
from quorker_core.wire.handshake import Hello, PeerIdentity, Reason, Refusal
from quorker_core.wire.requests import DiallerRole
from quorker_transport.loggers import get_logger
from quorker_transport.member.identity import with_advice
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.handshake import ConnectionRefused, Credentials, handshake_dialled
from quorker_transport.network.peers import dialled
from quorker_transport.network.sockets import dial_tcp
from quorker_transport.network.stream import ConnectionLost

log = get_logger("quorker.transport.node")

KNOCK_SECONDS: Final = 2.0
PATIENT: Final = (Reason.UNKNOWN_MEMBER, Reason.TOO_MANY_CONNECTIONS)  # temporary refusals


class Joining:
    """Waits until the cluster accepts this node. `address` is where others reach it, and `is_over`
    returns whether a leader has contacted it."""

    def __init__(
        self,
        party: PeerIdentity,
        credentials: Credentials,
        addresses: Sequence[Endpoint],
        address: str,
        is_over: Callable[[], bool],
    ) -> None:
        self._party = party
        self._credentials = credentials
        self._addresses = addresses
        self._address = address
        self._is_over = is_over
        self._logged = ""

    async def run(self) -> None:
        """Return once this node was added. Raises a final refusal."""
        while not self._is_over():
            for address in self._addresses:
                if await self._try_join(address):
                    return
            await trio.sleep(KNOCK_SECONDS)

    async def _try_join(self, address: Endpoint) -> bool:
        """Return whether a member accepted this node."""
        try:
            node = await self._ask(address)
        except ConnectionRefused as error:
            self._on_refused(address, error.refusal)
        except (OSError, ConnectionLost) as error:
            self._log_once(f"cannot reach {address}, retrying: {str(error) or type(error).__name__}")
        else:
            self._log_once(f"was added to the cluster, says node {node}, and waits for the leader")
            return True
        return False

    async def _ask(self, address: Endpoint) -> NodeId:
        hello = Hello(DiallerRole.PEER, self._party)
        async with dialled(dial_tcp(address)) as stream:
            framed = await handshake_dialled(stream, self._credentials, hello, address.host)
            return framed.established.remote.node_id

    def _on_refused(self, address: Endpoint, refusal: Refusal) -> None:
        if refusal.reason is Reason.VERSION:
            self._log_once(f"cannot join through {address}, retrying: {refusal.detail}")
            return
        if refusal.reason not in PATIENT:
            raise with_advice(refusal).to_error(str(address))
        node = self._party.node_id
        where = self._address or "HOST:PORT"
        self._log_once(f"is waiting to join: run `quorker member add {node}={where} --address {address}`")

    def _log_once(self, what: str) -> None:
        """Log a message unless it repeats the last one."""
        if what != self._logged:
            log.warning("node %s %s", self._party.node_id, what)
        self._logged = what
