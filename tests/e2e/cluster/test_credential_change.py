"""A running cluster changes its secret and its certificates, as docs/operate/security.md says.

Each member and the client have files of their own, which change one after the other.
"""

import shutil
from contextlib import asynccontextmanager

import pytest
import trio
import trustme

from quorker import App
from quorker.members.local_members import LocalMembers
from quorker_core.errors import ConfigurationError
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from quorker_transport.network.tls import TlsPaths

pytestmark = [pytest.mark.slow, pytest.mark.trio]

SHOP = """
from quorker import App
app = App("shop")
"""
OLD, NEW = "the old secret 0123", "the new secret 4567"
PLACES = ("client", "1", "2", "3")


class Members(LocalMembers):
    """Runs members. `options_of` returns a member's options, given the folder with its files."""

    options_of = None

    def arguments(self, node):
        return [*super().arguments(node), "--workers", "0", *self.options_of(self.directory / str(node))]


class Load:
    """A client that enqueues all the time, and new ones that connect to each member."""

    def __init__(self, members, credentials):
        self.members = members
        self.credentials = credentials  # keyword arguments for `app.connect`
        self.enqueued = 0

    async def run(self, *, task_status):
        app, send = make_app()
        async with app.connect(*self.members.addresses.values(), **self.credentials):
            task_status.started()
            while True:
                await send.aenqueue()
                self.enqueued += 1

    async def connect_to_each(self):
        for address in self.members.addresses.values():
            app, send = make_app()
            async with app.connect(address, **self.credentials) as client:
                await send.aenqueue()

                async def meets_all(client=client):
                    status = await client.astatus()
                    return len(status.connected) == 2 or None

                await poll(meets_all, "members that are all connected", PROCESS_PATIENCE_SECONDS)


def make_app():
    app = App("shop")

    @app.task
    async def send() -> None: ...

    return app, send


@asynccontextmanager
async def members_under_load(directory, options_of, credentials, monkeypatch):
    (directory / "shop.py").write_text(SHOP)
    monkeypatch.setenv("PYTHONPATH", str(directory))
    members = Members(directory, 3, "shop:app", log_level="info")
    members.options_of = options_of
    load = Load(members, credentials)
    try:
        await members.start_all()
        async with trio.open_nursery() as nursery:
            await nursery.start(load.run)
            yield load
            nursery.cancel_scope.cancel()
    finally:
        await members.stop_all()
    assert load.enqueued > 100


async def change(load, step):
    """Make the change on one member after the other. In between, check that connections work in
    both directions.

    Nobody is refused.
    """
    for place in PLACES:
        step(load.members.directory / place)
        if place == "2":
            await load.members.stop(2)
            await load.members.start(2)
        await load.connect_to_each()
    logs = "".join(load.members.log_path(node).read_text() for node in load.members.addresses)
    assert "connected to node 2" in logs
    assert not any(word in logs for word in ("bad proof", "accept", "stays in use"))


async def test_secret_is_changed_under_load(tmp_path, monkeypatch):
    for place in PLACES:
        (tmp_path / place).mkdir()
        (tmp_path / place / "key").write_text(OLD)
    options_of, own = lambda folder: ("--secret-file", str(folder / "key")), tmp_path / "client/key"
    async with members_under_load(tmp_path, options_of, {"secret": own}, monkeypatch) as load:
        await change(load, lambda folder: (folder / "key.next").write_text(NEW))
        for secret in (OLD, NEW):  # clients that were given the secret directly
            async with make_app()[0].connect(*load.members.addresses.values(), secret=secret):
                pass
        await change(load, lambda folder: (folder / "key.next").replace(folder / "key"))
        with pytest.raises(ConfigurationError, match="it does not know the secret"):
            async with make_app()[0].connect(*load.members.addresses.values(), secret=OLD):
                pass


def write_certificate(folder, authority):
    issued = authority.issue_cert("127.0.0.1", f"quorker-node-{folder.name}")
    issued.private_key_pem.write_to_path(str(folder / "new.key"))
    issued.cert_chain_pems[0].write_to_path(str(folder / "new.crt"))
    for name in ("key", "crt"):
        (folder / f"new.{name}").replace(folder / f"own.{name}")


def write_authorities(folder, *authorities):
    new = folder / "new.pem"
    new.write_bytes(b"".join(each.cert_pem.bytes() for each in authorities))
    shutil.move(new, folder / "authority.pem")


async def test_certificates_and_their_authority_are_changed_under_load(tmp_path, monkeypatch):
    old, new = trustme.CA(), trustme.CA()
    for place in PLACES:
        (tmp_path / place).mkdir()
        write_authorities(tmp_path / place, old)
        write_certificate(tmp_path / place, old)

    def options_of(folder):
        names = {"certificate": "own.crt", "key": "own.key", "authority": "authority.pem"}
        return [text for name, file in names.items() for text in (f"--tls-{name}", str(folder / file))]

    own = TlsPaths(*(tmp_path / "client" / name for name in ("own.crt", "own.key", "authority.pem")))
    async with members_under_load(tmp_path, options_of, {"tls": own}, monkeypatch) as load:
        await change(load, lambda folder: write_authorities(folder, old, new))
        await change(load, lambda folder: write_certificate(folder, new))
        await change(load, lambda folder: write_authorities(folder, new))
