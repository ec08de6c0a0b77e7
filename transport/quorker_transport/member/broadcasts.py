"""Passes broadcasts from a client to the listening clients of all members, in memory only."""

from quorker_core.wire.requests import RelayedBroadcast
from quorker_transport.network.listener import ClientLink
from quorker_transport.network.peers import PeerLinks


class Broadcasts:
    """Delivers broadcasts. A congested connection gets none, because jobs and Raft's messages need
    the rest of its queue."""

    def __init__(self) -> None:
        self._prefixes: dict[ClientLink, tuple[str, ...]] = {}

    def listen(self, client: ClientLink, prefixes: tuple[str, ...]) -> None:
        """Replace the topic prefixes to which a client listens."""
        if prefixes:
            self._prefixes[client] = prefixes
        else:
            self._prefixes.pop(client, None)

    def spread(self, heard: RelayedBroadcast, links: PeerLinks) -> None:
        """Pass the broadcast of a local client to the listeners of all members."""
        links.offer_to_all(heard)
        self.deliver(heard)

    def deliver(self, heard: RelayedBroadcast) -> None:
        for client, prefixes in self._prefixes.items():
            if heard.topic.startswith(prefixes):
                client.offer(heard)
