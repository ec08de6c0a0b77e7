"""TLS on a blocking socket is real, and behaves as it does on this machine's loopback."""

import select
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache, partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from time import monotonic, sleep

import pytest
import requests
import trustme

from quorker_sim import Simulation, Workload
from tests.sim.programs.running import run_call, run_script, value_of
from tests.sim.programs.test_sockets import on_a_connection, wait_for
from tests.support.function_hosts import with_functions

NAME = "api.test"
LARGE = bytes(range(256)) * 2_000


@cache
def certificates():
    authority = trustme.CA(key_type=trustme.KeyType.RSA)
    return authority, authority.issue_cert(NAME, key_type=trustme.KeyType.RSA)


@cache
def contexts():
    of_client, of_server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificates()[0].configure_trust(of_client)
    certificates()[1].configure_cert(of_server)
    for each in (of_client, of_server):
        each.set_alpn_protocols(["http/1.1"])
    return of_client, of_server


@pytest.fixture(autouse=True)
def authority_file(tmp_path):
    contexts()  # In a run, the certificates would get the simulated date.
    certificates()[0].cert_pem.write_to_path(tmp_path / "authority.pem")
    return str(tmp_path / "authority.pem")


def outcome(call, *args, **named):
    try:
        return call(*args, **named)
    except (OSError, ValueError) as error:
        return type(error), getattr(error, "reason", None)


def together(one, other):
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(outcome, other)
        return outcome(one), future.result()


def handshake(near, far, name=NAME, context=None):
    return together(
        partial((context or contexts()[0]).wrap_socket, near, server_hostname=name),
        partial(contexts()[1].wrap_socket, far, server_side=True),
    )


def encrypted(function):
    def run(near, far):
        near, far = handshake(near, far)
        with near, far:
            return function(near, far)

    run.__name__ = function.__name__
    return run


def wrong_name(near, far):
    return handshake(near, far, "other.test")[0]


def unknown_authority(near, far):
    return handshake(near, far, context=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))[0]


def peer_without_tls(near, far):
    far.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    return outcome(contexts()[0].wrap_socket, near, server_hostname=NAME), near.fileno()


def silent_peer(near, _):
    near.settimeout(0.01)
    return outcome(contexts()[0].wrap_socket, near, server_hostname=NAME)


def after_plain_text(near, far):
    poll = select.poll()
    poll.register(far, select.POLLIN)
    plain = near.send(b"s"), far.recv(1), far.send(b"k"), near.recv(1)
    near, far = handshake(near, far)
    with near, far:
        return plain, near.send(b"x"), [events for _, events in poll.poll(60_000)], far.recv(1)


def wrapped_before_connecting(*_):
    listener = contexts()[1].wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True)
    with listener, contexts()[0].wrap_socket(socket.socket(), server_hostname=NAME) as near:
        code, (far, _) = together(partial(near.connect_ex, listener.getsockname()), listener.accept)
        with far:
            return code, near.send(b"x"), far.recv(1)


@encrypted
def details(near, _):
    return isinstance(near, ssl.SSLSocket), near.getpeercert(), near.cipher(), near.selected_alpn_protocol()


@encrypted
def select_finds_the_next_record(near, far):
    near.sendall(b"ab")
    near.sendall(b"cd")
    return far.recv(1), far.pending(), far.recv(9), wait_for(far), far.recv(9)


@encrypted
def threads_read_and_write_at_once(near, far):
    def exchange(sock):
        with sock.makefile("rb") as file:
            return together(partial(sock.sendall, LARGE), lambda: file.read(len(LARGE)) == LARGE)

    return together(partial(exchange, near), partial(exchange, far))


@encrypted
def repeated_write_is_sent_once(near, far):
    near.setblocking(False)
    nothing, sent = outcome(near.recv, 1), b""
    with suppress(ssl.SSLWantWriteError):
        while True:
            sent += LARGE[: near.send(LARGE)]
    near.setblocking(True)
    whole = sent + LARGE + b"end"
    with far.makefile("rb") as file:
        return nothing, together(
            lambda: (near.sendall(LARGE), near.sendall(b"end")), lambda: file.read(len(whole)) == whole
        )


@encrypted
def end_without_notice(near, far):
    far.sendall(b"x")
    far.close()
    return near.recv(9), near.recv(9), outcome(far.recv, 1)


@encrypted
def file_outlives_its_socket(near, far):
    with near.makefile("rb") as file:
        near.close()
        far.sendall(b"line\n")
        return file.readline()


@encrypted
def back_to_plain_text(near, far):
    near, far = together(near.unwrap, far.unwrap)
    return near.send(b"x"), far.recv(1), near.version()


@pytest.mark.linux
@pytest.mark.parametrize(
    "function",
    [
        peer_without_tls,
        silent_peer,
        after_plain_text,
        wrapped_before_connecting,
        details,
        select_finds_the_next_record,
        repeated_write_is_sent_once,
        end_without_notice,
        file_outlives_its_socket,
        back_to_plain_text,
    ],
)
def test_tls_behaves_as_on_real_sockets(function):
    (call,) = run_call(partial(on_a_connection, function)).repeated().check().history
    assert call.value == on_a_connection(function), call.error


@pytest.mark.parametrize("function", [wrong_name, unknown_authority])
def test_certificates_are_verified(function):
    refusal = ssl.SSLCertVerificationError, "CERTIFICATE_VERIFY_FAILED"
    assert value_of(partial(on_a_connection, function)) == refusal


def test_one_thread_reads_while_another_waits_to_write():
    assert value_of(partial(on_a_connection, threads_read_and_write_at_once)) == ((None, True),) * 2


def test_timeout_covers_a_whole_read():
    @encrypted
    def trickle(near, far):
        def send():
            for byte in b"\x17\x03\x03\x00\x20ab":
                super(ssl.SSLSocket, far).send(bytes([byte]))
                sleep(0.7)

        near.settimeout(2)
        began = monotonic()
        return together(lambda: (outcome(near.recv, 1)[0], round(monotonic() - began)), send)[0]

    assert value_of(partial(on_a_connection, trickle)) == (TimeoutError, 2)


def test_connection_from_before_the_run_is_refused():
    def wrap(near, _):
        return run_call(partial(contexts()[0].wrap_socket, near, server_hostname=NAME))

    for function in (wrap, encrypted(lambda near, _: run_call(lambda: near.sendall(b"x")))):
        assert "uses a real socket" in str(on_a_connection(function).violation)


class Answer(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 40000\r\n\r\n" + LARGE[:40_000])


def serve():
    Path("/data/server.pem").write_bytes(certificates()[1].private_key_and_cert_chain_pem.bytes())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/data/server.pem")
    with ThreadingHTTPServer(("0.0.0.0", 443), Answer) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.serve_forever()


@pytest.mark.slow
def test_requests_gets_whole_answers_under_faults(authority_file):
    def get():
        assert requests.get(f"https://{NAME}/", verify=authority_file).content == LARGE[:40_000]

    class Calls(Workload):
        requests = 5

        def request(self, client, draw):
            yield client.call(get)

        def check(self, client):
            assert (yield client.call(get, timeout_ms=10_000)).ok

    for seed in range(8):
        Simulation(with_functions({NAME: serve}), Calls).run(seed).repeated().check()


def test_story_has_one_line_for_each_https_message(authority_file):
    def get():
        requests.get(f"https://{NAME}/a", verify=authority_file)

    request, answer = (line for line in run_call(get, {NAME: serve}).outline().splitlines() if " -> " in line)
    assert request.endswith(f"-> {NAME} (TLS) GET /a")
    assert ("-> its client (TLS) 200 OK" in answer, "unfinished" in answer) == (True, False)


def test_each_program_trusts_the_authorities_of_its_own_environment(tmp_path, authority_file):
    (main := tmp_path / "main.py").write_text(
        "import ssl\nprint('trusts', 'trustme' in str(ssl.create_default_context().get_ca_certs()))"
    )
    hosts = {"one": f"SSL_CERT_FILE={authority_file} {main}", "other": str(main)}
    printed = {each.lane: each.text for each in run_call(int, hosts).check().story if "trusts" in each.text}
    assert printed == {"one": "prints: trusts True", "other": "prints: trusts False"}


def test_encrypted_server_error_is_counted():
    @encrypted
    def answer(_, far):
        far.sendall(b"HTTP/1.1 503 Busy\r\n\r\n")

    class Calls(Workload):
        requests = 2

        def request(self, client, draw):
            yield client.call(on_a_connection, answer)

    assert "status 503" in str(Simulation(with_functions({NAME: int}), Calls, faults=[]).run(0).violation)


def test_call_that_times_out_in_its_handshake_closes_its_socket():
    def read_until_the_end():
        with socket.create_server(("0.0.0.0", 443)) as listener, listener.accept()[0] as accepted:
            while accepted.recv(4096):
                pass
            ended.append(True)

    def script(cluster, client):
        yield client.call(
            lambda: contexts()[0].wrap_socket(socket.create_connection((NAME, 443)), server_hostname=NAME)
        )
        yield cluster.sleep(1000)

    ended = []
    run_script(script, {NAME: read_until_the_end}, expected_errors=TimeoutError).check()
    assert ended
