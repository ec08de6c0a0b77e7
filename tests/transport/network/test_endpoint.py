"""Valid addresses, the interfaces of a listener, and listeners that refuse to start."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_transport.network.endpoint import (
    Endpoint,
    check_exposure,
    parse_address,
    parse_addresses,
    parse_endpoint,
)

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("192.0.2.1:7701", "192.0.2.1", 7701),
        ("db1.example.org:1", "db1.example.org", 1),
        ("db_1:65535", "db_1", 65535),
        ("localhost:7701", "localhost", 7701),
        (
            "quorker-0.quorker.default.svc.cluster.local.:7701",
            "quorker-0.quorker.default.svc.cluster.local.",
            7701,
        ),
        ("[::1]:7701", "::1", 7701),
        ("[2001:DB8::0001]:7701", "2001:db8::1", 7701),
        ("[fe80::1%eth0]:7701", "fe80::1%eth0", 7701),
        ("a" * 63 + ":7701", "a" * 63, 7701),
    ],
)
def test_valid_addresses_are_parsed(text: str, host: str, port: int) -> None:
    """A name is kept as it is: it is resolved at each connect."""
    endpoint = parse_endpoint(text)
    assert (endpoint.host, endpoint.port) == (host, port)
    assert parse_endpoint(str(endpoint)) == endpoint


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "has no port"),
        ("db1", "has no port"),
        ("db1:", "port ''"),
        ("db1:http", "port 'http'"),
        ("db1:0", "outside 1..65535"),
        ("db1:65536", "outside 1..65535"),
        ("db1:-1", "port '-1'"),
        ("db1:+1", "port"),
        ("db1:\uff11", "port"),
        ("db1: 7701", "port"),
        (":7701", "not a host name"),
        ("[]:7701", "not an IPv6 address"),
        ("[db1]:7701", "not an IPv6 address"),
        ("[192.0.2.1]:7701", "not an IPv6 address"),
        ("::1:7701", "needs brackets"),
        ("2001:db8::1:7701", "needs brackets"),
        ("http://db1:7701", "needs brackets"),
        ("user@db1:7701", "not a host name"),
        ("db 1:7701", "not a host name"),
        ("db1..org:7701", "not a host name"),
        ("-db1:7701", "not a host name"),
        ("a" * 64 + ":7701", "not a host name"),
        (".".join(["a" * 60] * 5) + ":7701", "not a host name"),
        ("300.0.2.1:7701", "not an IPv4 address"),
        ("1.2.3:7701", "not an IPv4 address"),
    ],
)
def test_invalid_addresses_are_refused(text: str, words: str) -> None:
    with pytest.raises(InvalidInput, match="address of node 3") as raised:
        parse_endpoint(text, what="address of node 3")
    assert words in str(raised.value)


def test_string_may_list_several_addresses_separated_by_commas() -> None:
    """QUORKER_MEMBERS has this form. The path of a unix socket may contain commas itself."""
    db1, db2, db3 = (Endpoint(f"db{number}", 7701) for number in (1, 2, 3))
    assert parse_addresses(["db1:7701,db2:7701", "db3:7701"]) == [db1, db2, db3]
    assert parse_addresses(["db1:7701,", " db2:7701"]) == [db1, db2], "commas and spaces"
    assert parse_addresses(["unix:/data/a,b", "db1:7701"]) == [Path("/data/a,b"), db1]
    for text in ("", ",", "db1:7701,db2"):
        with pytest.raises(InvalidInput, match="has no port"):
            parse_addresses([text])


def test_only_a_listener_may_use_port_0() -> None:
    assert parse_endpoint("127.0.0.1:0", listening=True).port == 0
    with pytest.raises(InvalidInput):
        parse_endpoint("127.0.0.1:0")


@given(st.text(max_size=40))
def test_parsing_any_string_returns_an_address_or_raises_invalid_input(text: str) -> None:
    try:
        endpoint = parse_endpoint(text, listening=True)
    except InvalidInput:
        return
    assert parse_endpoint(str(endpoint), listening=True) == endpoint


def test_client_address_may_be_a_unix_socket() -> None:
    assert parse_address("unix:/run/quorker.sock") == Path("/run/quorker.sock")
    assert parse_address("db1:7701") == Endpoint("db1", 7701)
    assert parse_address("unix:run/quorker.sock") == Path.cwd() / "run/quorker.sock"
    with pytest.raises(InvalidInput, match="names no socket: write it as unix:"):
        parse_address("unix:")


@pytest.mark.parametrize(
    ("text", "hosts"),
    [
        ("192.0.2.1:1", ("192.0.2.1",)),
        ("[::1]:1", ("::1",)),
        ("localhost:1", ("127.0.0.1",)),
        ("db1:1", ("0.0.0.0", "::")),
    ],
)
def test_ip_address_binds_one_interface_and_a_host_name_binds_all(text: str, hosts: tuple[str, ...]) -> None:
    assert parse_endpoint(text).bind_hosts == hosts


OPEN = ["192.0.2.1:1", "0.0.0.0:1", "[::]:1", "db1:1", "localhost.example.org:1", "[2001:db8::1]:1"]
LOOPBACK = ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "localhost:1", "LOCALHOST:1"]


@pytest.mark.parametrize("text", OPEN)
def test_public_listener_without_authentication_is_refused(text: str) -> None:
    with pytest.raises(ConfigurationError, match=r"give --secret-file, .* or listen on loopback"):
        check_exposure(parse_endpoint(text), has_secret=False, has_tls=False, insecure_no_auth=False)


@pytest.mark.parametrize("text", OPEN)
@pytest.mark.parametrize("protection", ["has_secret", "has_tls", "insecure_no_auth"])
def test_protected_or_explicitly_insecure_listener_starts(text: str, protection: str) -> None:
    given = {"has_secret": False, "has_tls": False, "insecure_no_auth": False, protection: True}
    check_exposure(parse_endpoint(text), **given)


@pytest.mark.parametrize("text", LOOPBACK)
def test_loopback_listener_needs_no_authentication(text: str) -> None:
    check_exposure(parse_endpoint(text), has_secret=False, has_tls=False, insecure_no_auth=False)
