"""A result says what the calls have done, and a broken login is named."""

import logging
import ssl
import uuid
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from urllib.error import HTTPError
from urllib.request import urlopen

import httpx2
import psycopg
import pytest
import trustme
from django.views import View

from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, SimulationWarning
from tests.sim.races.direct import connect, found, like, like_safely, races_of, response, run
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]

TWO_ERRORS = """
import logging, time, traceback
time.sleep(1)
try:
    raise LookupError("no " + "key")
except LookupError:
    {tell}
logging.error("the error page fails too" + "\\n  a frame" * 30)
"""


def serve(view, context=None):
    """Answer each request with the status that `view` returns for its path."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(view(self.path))
            self.send_header("Location", "/login")
            self.send_header("Content-Length", "0")
            self.end_headers()

    server = ThreadingHTTPServer(("", 8000), Handler)
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


def get(path, scheme="http", context=None):
    try:
        with urlopen(
            f"{scheme}://web:8000{path}", context=context or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        ) as answer:
            return answer.status
    except HTTPError as error:
        with error:
            return error.status


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_requests_of_each_call_are_shown_before_the_pairs_and_in_the_result(scheme, capsys):
    authority = trustme.CA(key_type=trustme.KeyType.RSA)
    of_server, of_client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("web", key_type=trustme.KeyType.RSA).configure_cert(of_server)
    authority.configure_trust(of_client)

    def view(path):
        like_safely()
        if path == "/login":
            get("/api", scheme, of_client)  # A server's own request does not belong to the call.
        return {"/login": 200, "/api": 401}.get(path, 302)

    def page():
        get("/page?token=secret", scheme, of_client)

    async def api():
        async with httpx2.AsyncClient(verify=of_client) as client:
            return (await client.get(f"{scheme}://web:8000/api")).text

    hosts = {"web": partial(serve, view, of_server if scheme == "https" else None)}
    with pytest.warns(SimulationWarning) as caught:
        search = races_of(api, page, hosts=hosts).search(time="1ms")
    assert "api runs alone, its last request fails (GET /api 401)" in str(caught[0].message)
    lines = [
        "api alone: GET /api 401; changes post",
        "page alone: GET /page 302, GET /login 200; changes post",
    ]
    printed = capsys.readouterr().err.splitlines()
    assert [each for each in printed if " alone: " in each] == lines
    assert any(
        "GET /api" in each for each in printed[printed.index(lines[1]) :]
    )  # the server's log of a pair
    assert all(each in str(search) for each in (*lines, "served by one process (web)"))


def test_server_error_counts_once_whatever_the_call_returns():
    def view(_):
        with suppress(psycopg.IntegrityError):
            run("INSERT INTO vote SELECT 1 WHERE NOT EXISTS (TABLE vote)")
            return 200
        return 500

    def silent():
        get("/")

    def telling():
        return get("/")

    def retrying():
        return get("/") == 200 or get("/") == 200

    options = {"sql": "CREATE TABLE vote (id int UNIQUE)", "hosts": {"web": partial(serve, view)}}
    assert found(silent, **options) == {"silent & silent: status 500"}
    assert not found(telling, retrying, accept=["telling()"], **options)


def test_call_that_should_fail_gets_remedies_that_work():
    def guess():
        return get("/")

    def hosts(status):
        return {"web": partial(serve, lambda _: like_safely() or status)}

    with pytest.raises(NotTested, match="add 'guess alone: status 503' to `accept`"):
        races_of(guess, hosts=hosts(503)).check()
    assert not races_of(guess, hosts=hosts(401), accept=["guess alone: status 401"]).check().warnings


def races_with_login(key_at_start, **options):
    keys = []

    def web():
        keys.append(key := key_at_start())
        serve(lambda path: like_safely() or 200 if path == f"/{key}" else 401)

    def ann(key):
        return response(get(f"/{key}"))

    def bob(key):
        return ann(key)

    return races_of(ann, bob, hosts={"web": web}, setup=lambda: keys[-1], crashes=True, **options)


def test_crash_keeps_the_file_of_a_signing_key():
    def stored_key():
        if not (file := Path("/data/key")).exists():
            file.write_text(uuid.uuid4().hex * 200)
        return file.read_text()

    assert races_with_login(stored_key).check().as_dict()["struck"]["crash"] == 2


@pytest.mark.parametrize("options", [{}, {"retried": ["ann"], "accept": ["post"]}])
def test_search_starts_afresh_if_its_crash_has_ended_the_login(options):
    with pytest.warns(SimulationWarning, match="no further crashes .* restart of web.* 401.* signing key"):
        search = races_with_login(uuid.uuid4, **options).search()
    assert search.tried[-2:] == ["ann interrupted", "bob interrupted"]


@pytest.mark.parametrize("tell", ["logging.exception('the login fails')", "traceback.print_exc()"])
def test_long_story_of_a_failed_call_keeps_its_first_error(tell, tmp_path):
    def refused():
        return response(403)

    (web := tmp_path / "web.py").write_text(TWO_ERRORS.format(tell=tell))
    with pytest.raises(InvalidInput, match="fails even alone") as caught:
        found(refused, hosts={"web": str(web)})
    assert "no key" in caught.value.__notes__[0].splitlines()[1]


def test_skipped_log_handlers_are_named_unless_they_only_print():
    class Audit(logging.StreamHandler):
        def emit(self, record):
            run("INSERT INTO note DEFAULT VALUES")

    def configure():
        for handler in (Audit(), logging.StreamHandler(), logging.Handler(logging.ERROR)):
            logging.getLogger("shop").addHandler(handler)

    def audited():
        like_safely()
        logging.getLogger("shop.likes").warning("liked")

    search = races_of(audited, setup=configure).check()
    assert f"log handlers that did not run (1): {__name__}.Audit" in str(search)


def test_report_names_the_line_behind_a_wrapper_of_queries():
    class Counting(psycopg.Cursor):
        def execute(self, *arguments, **options):
            return timed(super().execute, *arguments, **options)

    def timed(execute, *arguments, **options):
        return execute(*arguments, **options)

    def counted():
        with connect(cursor_factory=Counting) as db:
            likes = db.execute("SELECT likes + 1 FROM post").fetchone()
            db.execute("UPDATE post SET likes = %s", likes)

    [report] = races_of(counted).search().reports
    assert report.as_dict()["how"].endswith(f" from test_evidence.py:{counted.__code__.co_firstlineno + 3}")


def test_views_that_inherit_one_race_share_a_report():
    class Page(View):
        def get(self, request):
            like()

    class RawPage(Page):
        def dispatch(self, request):
            return super().dispatch(request)

    def page():
        Page().dispatch(SimpleNamespace(method="GET"))

    def raw_page():
        RawPage().dispatch(SimpleNamespace(method="GET"))

    assert len(races_of(page, raw_page).search().reports) == 1
