"""Carries frames between members and clients.

A connection is built in layers. `sockets.py` opens the socket, `tls.py` may encrypt it, and
`handshake.py` authenticates both sides. The result is a `FrameStream` (`stream.py`), on which
sending never waits, so a slow receiver cannot stall a member.

`listener.py` accepts connections, and `peers.py` dials the other members. The byte formats are in
`quorker_core.wire`.
"""
