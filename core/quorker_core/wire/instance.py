"""Defines the size of the random id by which a handshake tells two runs of a process apart.

It is separate from the handshake, so that a process can draw its id without importing Raft.
"""

from typing import Final

INSTANCE_BYTES: Final = 8
