"""Encodes and compares the settings of the processes that share a data directory.

The settings are a line in the lock file. They must be equal, because any of the processes may
become the member later.
"""

import hashlib
import json
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, cast

from quorker_core.errors import IdentityMismatch
from quorker_core.wire.handshake import Secret, check_secrets, cluster_id_of
from quorker_transport.directory.disk import read_lock
from quorker_transport.member.config import NodeConfig

SHARED: Final = "shared"
UNKNOWN: Final = "unknown"


def terms_of(config: NodeConfig) -> dict[str, object]:
    """Return the settings as JSON values."""
    tls = config.tls
    return {
        SHARED: config.shared,
        "cluster": config.cluster,
        "node_id": config.node_id,
        "listen": config.listen,
        "members": {str(node): address for node, address in sorted(config.members.items())},
        "profile": _name_of_profile(config),
        "secret": _name_of(config.secret),
        "tls": None if tls is None else [str(path) for path in (tls.certificate, tls.key, tls.authority)],
        "insecure_no_auth": config.insecure_no_auth,
    }


def _name_of_profile(config: NodeConfig) -> str:
    """Return the name of the timing profile, followed by the settings that override it."""
    changes = {"election timeout": config.election_timeout, "snapshot MiB": config.snapshot_mib}
    given = [f"{name} {value:g}" for name, value in changes.items() if value is not None]
    return ", ".join([config.profile, *given])


def _name_of(secret: Secret | Path | None) -> str | None:
    """Return the path of a secret file, whose content may change, or the fingerprint of a
    secret."""
    if secret is None:
        return None
    if isinstance(secret, Path):
        return str(secret)
    return hashlib.sha256(*check_secrets((secret,))).hexdigest()[:12]


def write_terms(config: NodeConfig) -> str:
    return json.dumps(terms_of(config))


def why_not_shared(line: str, config: NodeConfig) -> str:
    """Return why this process cannot share a directory whose owner left this line; "" if it can."""
    theirs = _read(line)
    ours = terms_of(config)
    if not theirs.get(SHARED):
        return (
            "which does not share it (`quorker node` never does): connect as a client with "
            f'app.connect("unix:{config.data_dir.absolute()}"), or use another directory'
        )
    different = [name for name in ours if theirs.get(name, UNKNOWN) != ours[name]]
    if not different:
        return ""
    sides = ", ".join(
        f"{name} is {theirs.get(name, UNKNOWN)!r} there and {ours[name]!r} here" for name in different
    )
    return (
        f"which shares it with processes of the same settings, but {sides}: use the same app.node(...) in all of "
        "them, or another directory; to change a setting, stop all of them first"
    )


@contextmanager
def naming_clusters(config: NodeConfig) -> Generator[None]:
    """Replace cluster ids by names in an `IdentityMismatch` from the block. The directory's data
    has only the id, so its name is taken from the lock file."""
    try:
        yield
    except IdentityMismatch as error:
        text = str(error)
        for name in (config.cluster, last_cluster(config.data_dir)):
            text = text.replace(cluster_id_of(name).hex(), f"'{name}'")
        raise IdentityMismatch(text) from error


def last_cluster(directory: Path) -> str:
    """Return the cluster name with which a member last ran in the directory, or "" if unknown."""
    try:
        return str(_read(read_lock(str(directory))[1]).get("cluster", ""))
    except OSError:
        return ""


def _read(line: str) -> dict[str, object]:
    try:
        found = json.loads(line)
    except ValueError:
        return {}
    return cast("dict[str, object]", found) if isinstance(found, dict) else {}
