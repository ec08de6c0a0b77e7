"""Makes the secret and the TLS files of each machine, as an administrator would."""

import secrets
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import trustme

from quorker_transport.network.tls import TlsPaths


class Machine(NamedTuple):
    """A host, and the folder with its credentials. Its certificate names no other host."""

    host: str
    folder: Path

    @property
    def secret(self) -> Path:
        return self.folder / "key"

    @property
    def tls(self) -> TlsPaths:
        return TlsPaths(self.folder / "host.pem", self.folder / "host.pem", self.folder / "authority.pem")

    @property
    def environment(self) -> dict[str, str]:
        return {
            "QUORKER_SECRET_FILE": str(self.secret),
            "QUORKER_TLS_CERTIFICATE": str(self.tls.certificate),
            "QUORKER_TLS_KEY": str(self.tls.key),
            "QUORKER_TLS_AUTHORITY": str(self.tls.authority),
        }

    def trust(self, *authorities: bytes) -> None:
        replace_file(self.tls.authority, b"".join(authorities))

    def certify(self, authority: trustme.CA, *names: str, days_left: int = 300) -> None:
        """Install a certificate that is valid for one year in all, with these further names."""
        end = datetime.now(UTC) + timedelta(days=days_left)
        certificate = authority.issue_cert(
            self.host, *names, not_before=end - timedelta(days=365), not_after=end
        )
        replace_file(self.tls.certificate, certificate.private_key_and_cert_chain_pem.bytes())


def set_up(machines: Iterable[Machine]) -> trustme.CA:
    """Give all machines one new secret, and certificates of a new authority, which is returned."""
    secret = secrets.token_urlsafe(32).encode()
    authority = trustme.CA()
    for machine in machines:
        machine.folder.mkdir(parents=True)
        replace_file(machine.secret, secret)
        machine.trust(authority.cert_pem.bytes())
        machine.certify(authority)
    return authority


def replace_file(path: Path, content: bytes) -> None:
    """Write a private file, of which no process sees a part."""
    draft = path.with_name("draft")
    draft.touch(0o600)
    draft.write_bytes(content)
    draft.replace(path)
