"""Names the clients that this process opens."""

import os
lazy import platform


def client_name() -> str:
    """Return a name that no other client has: opening a session ends older sessions of the same
    name."""
    return f"{platform.node()[:100]}:{os.getpid()}:{os.urandom(4).hex()}"
