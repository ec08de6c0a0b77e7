"""Keeps imports working that use this module path of version 0.1.0."""

from quorker.connection_context import *
from quorker.connection_context import ConnectionContext

FrontDoor = ConnectionContext
