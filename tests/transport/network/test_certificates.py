"""The end of a certificate is read from its file, and is reported until it is renewed."""

from datetime import UTC, datetime, timedelta

import pytest
import trustme
from cryptography import x509

from quorker.telemetry.metrics import CERTIFICATE_EXPIRY
from quorker.telemetry.samples import client_samples, member_samples
from quorker_core.errors import Rejected
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.clock import wall_ms
from quorker_transport.network import certificate_reports
from quorker_transport.network.certificates import Lifetime, read_lifetimes
from quorker_transport.network.tls import TlsPaths
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.slow

DAY = 86_400_000


def issue(authority, path, days_left):
    """Write a certificate that is valid for one year in all."""
    end = datetime.now(UTC) + timedelta(days=days_left)
    made = authority.issue_cert("127.0.0.1", not_before=end - timedelta(days=365), not_after=end)
    made.private_key_and_cert_chain_pem.write_to_path(path)
    authority.cert_pem.write_to_path(path.with_suffix(".ca"))
    return TlsPaths(path, path, path.with_suffix(".ca"))


def lifetime_of(pem):
    found = x509.load_pem_x509_certificate(pem.bytes())
    return Lifetime(
        *(1000 * each.timestamp() for each in (found.not_valid_before_utc, found.not_valid_after_utc))
    )


@pytest.mark.parametrize("key_type", trustme.KeyType)
@pytest.mark.parametrize("year", [1999, 2049, 2050, 9999])
def test_lifetimes_are_those_that_another_library_reads(year, key_type):
    authority = trustme.CA()
    dates = {
        "not_before": datetime(1960, 2, 3, 4, 5, 6, tzinfo=UTC),
        "not_after": datetime(year, 12, 31, tzinfo=UTC),
    }
    made = authority.issue_cert("a.example.org", key_type=key_type, **dates)
    assert read_lifetimes(made.private_key_and_cert_chain_pem.bytes(), authority.cert_pem.bytes()) == {
        "own": lifetime_of(made.cert_chain_pems[0]),
        "authority": lifetime_of(authority.cert_pem),
    }


@pytest.mark.parametrize("first", ["root", "intermediate"])
def test_authority_is_the_signer_that_ends_first_and_never_an_unused_one(monkeypatch, first):
    def ending(year, make):
        monkeypatch.setattr(trustme, "DEFAULT_EXPIRY", datetime(year, 1, 1, tzinfo=UTC))
        return make()

    former, root = ending(2001, trustme.CA), ending(2040 if first == "root" else 2060, trustme.CA)
    intermediate = ending(2050, root.create_child_ca)
    chain = intermediate.issue_cert("a.example.org").private_key_and_cert_chain_pem.bytes()
    found = read_lifetimes(chain, former.cert_pem.bytes() + root.cert_pem.bytes())["authority"]
    assert datetime.fromtimestamp(found.ends_wt / 1000, UTC).year == (2040 if first == "root" else 2050)


@pytest.mark.parametrize("body", [b"", b"AAAA", b"MIIB", b"?"])
def test_certificate_that_cannot_be_decoded_has_no_lifetime(body):
    assert read_lifetimes(b"-----BEGIN CERTIFICATE-----\n" + body + b"\n-----END CERTIFICATE-----", b"") == {}


@pytest.mark.parametrize(("days", "warned_days"), [(3650, 30), (365, 30), (90, 9), (1, 0.1)])
def test_warning_begins_at_a_tenth_of_the_lifetime_and_at_most_30_days_early(days, warned_days):
    lifetime, begins_wt = Lifetime(0, days * DAY), (days - warned_days) * DAY
    assert [lifetime.is_ending(begins_wt + ms) for ms in (-1, 1, 99 * DAY)] == [False, True, True]


@pytest.mark.trio
async def test_member_follows_the_certificate_of_a_client_whose_connection_stays_open(tmp_path, monkeypatch):
    monkeypatch.setattr(certificate_reports, "REPORT_SECONDS", 0.01)
    authority = trustme.CA()
    async with local_cluster(tmp_path, 1, tls=issue(authority, tmp_path / "member", 300)) as cluster:
        node, paths = await cluster.elect(1), issue(authority, tmp_path / "client", 5)

        def reported():
            return [each.subject for each in node.findings() if "certificate" in each.code]

        async with open_client([node.address], tls=paths) as client:
            assert reported() == ["a client or worker at 127.0.0.1 (127.0.0.1)"]
            issue(authority, tmp_path / "client", 300)
            await wait_until(lambda: not reported(), "the renewal ends the finding")
            issue(authority, tmp_path / "client", 5)
            await wait_until(reported, "the client reports its certificate")
            assert client.route.connections == 1
            for samples, days in ((client_samples(client), 5), (member_samples(node), 300)):
                ends = {
                    each.labels: each.value for each in samples if each and each.metric is CERTIFICATE_EXPIRY
                }
                assert ends.keys() == {("own",), ("authority",)}
                assert round((1000 * ends["own",] - wall_ms()) / DAY) == days
            with pytest.raises(Rejected, match="give begins_wt"):
                await client.query(certificate_reports.QUERY, {"begins_wt": 0, "ends_wt": -(10**18)})
        await wait_until(lambda: not reported(), "the finding ends with the connection")


@pytest.mark.trio
async def test_certificate_of_an_old_handshake_is_not_reported_because_it_may_be_renewed(
    tmp_path, monkeypatch
):
    authority = trustme.CA()
    async with (
        local_cluster(tmp_path, 1, tls=issue(authority, tmp_path / "member", 300)) as cluster,
        open_client([cluster[1].address], tls=issue(authority, tmp_path / "client", 40)) as client,
    ):
        await client.status()
        monkeypatch.setattr("quorker_transport.member.node.wall_ms", lambda: wall_ms() + 50 * DAY)
        assert not [each for each in cluster[1].findings() if "certificate" in each.code]


@pytest.mark.trio
@pytest.mark.parametrize(
    ("names", "warns"),
    [
        (["Quorker-Node-2", *(f"host{n}.example.org" for n in range(20))], True),
        (["quorker-node-10"], True),
        (["quorker-node-2", "quorker-node-1"], False),
        (["quorker-node-2@example.org"], False),
        ([], False),
    ],
)
async def test_member_warns_at_its_start_of_a_certificate_for_another_id(tmp_path, caplog, names, warns):
    authority, path = trustme.CA(), tmp_path / "member.pem"
    made = authority.create_child_ca().issue_cert("127.0.0.1", *names, common_name="quorker-node-3")
    made.private_key_and_cert_chain_pem.write_to_path(path)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    async with local_cluster(tmp_path, 1, tls=TlsPaths(path, path, tmp_path / "ca.pem")):
        assert ("other members will refuse node 1" in caplog.text) == warns
        assert not warns or f"is tied to {names[0].lower()}," in caplog.text
