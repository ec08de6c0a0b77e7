"""Gives a member what it authenticates with."""

import os
from contextlib import ExitStack, suppress
from dataclasses import replace

from quorker_core.disk.identity import IDENT
from quorker_transport.directory.errors import explained
from quorker_transport.machine import LockedDirectory, this_machine
from quorker_transport.member.config import NodeConfig
from quorker_transport.network.credential_files import open_secrets
from quorker_transport.network.endpoint import UNIX_PREFIX
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.local_secret import trust_of_member, write_local_secret
from quorker_transport.network.tls import Tls


def with_local_secret(config: NodeConfig, files: LockedDirectory, on_failure: ExitStack) -> NodeConfig:
    """Return the configuration with a new local secret, if nothing else protects the member's port.
    `on_failure` then removes it from a directory that no member has used. Simulated machines have
    no other users."""
    is_protected = (
        config.secret is not None or config.tls is not None or config.listen.startswith(UNIX_PREFIX)
    )
    if is_protected or this_machine().devices is not None:
        return replace(config, local_secret=None)
    try:
        secret = write_local_secret(config.data_dir, is_required=not config.insecure_no_auth)
    except OSError as error:
        raise explained(files.root, error) from error
    if secret is not None and IDENT not in files.listdir(""):
        on_failure.callback(_remove, secret.path)
    return replace(config, local_secret=secret)


def _remove(path: bytes) -> None:
    with suppress(OSError):
        os.unlink(path)


def member_credentials(config: NodeConfig, tls: Tls | None) -> Credentials:
    return Credentials(
        open_secrets(config.secret),
        tls,
        cluster=config.cluster,
        local_secret=config.local_secret,
        trust=trust_of_member(config.local_secret),
    )
