"""`Postgres(sql=...)` takes what the installed pg_dump writes."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from quorker import InvalidInput
from quorker_sim import Postgres
from quorker_sim.programs.databases.postgres import catalog
from quorker_sim.programs.databases.postgres.backend import connect
from quorker_sim.programs.databases.postgres.dumps import Query, queries_of
from quorker_sim.programs.databases.postgres.installation import find_programs
from quorker_sim.programs.databases.postgres.server import initialized, open_server
from tests.sim.programs.running import run_script

SOURCE = r"""
CREATE ROLE shop;
CREATE EXTENSION pg_buffercache;
GRANT ALL ON SCHEMA public TO shop;
SET ROLE shop;
CREATE TABLE post (id serial PRIMARY KEY, body text, at timestamptz DEFAULT CURRENT_TIMESTAMP);
CREATE TABLE nothing (id int REFERENCES post);
CREATE FUNCTION two() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END;
GRANT SELECT ON post TO PUBLIC;
INSERT INTO post (body) VALUES ('it''s; current_date $$ /*'), (E'\\.\n\\restrict x\tcafé'), (NULL);
"""
BODIES = ["it's; current_date $$ /*", "\\.\n\\restrict x\tcafé", None]


@pytest.fixture(scope="module")
def dump():
    programs = find_programs()
    with open_server(programs, initialized(programs)) as server:
        with closing(connect(server, catalog.ADMIN, "postgres")) as backend:
            backend.run(SOURCE)
        pg_dump = (programs / "initdb").resolve().with_name("pg_dump")
        command = [pg_dump, "-h", Path(server.address).parent, "-U", catalog.ADMIN, "postgres"]
        yield lambda *flags: subprocess.check_output([*command, *flags], env={})


def rows_of(sql, query, **options):
    rows = []

    def script(cluster, client):
        rows.extend(cluster.query("db", query))
        yield cluster.sleep(1)

    run_script(script, {"db": Postgres(sql=sql, extensions=["pg_buffercache"], **options)}).check()
    return rows


@pytest.mark.slow
@pytest.mark.parametrize("form", ["plain", "inserts", "windows", "latin-1"])
def test_dump_is_restored_and_further_statements_find_its_tables(dump, form):
    text = {
        "plain": lambda: dump().decode(),
        "inserts": lambda: dump("--inserts").decode(),
        "windows": lambda: "\ufeff" + dump().decode().replace("\n", "\r\n"),
        "latin-1": lambda: dump("--encoding=LATIN1").decode("latin-1"),
    }[form]()
    sql = f"{text}INSERT INTO post (body) VALUES ('new')"
    query = "SELECT id, body, (SELECT rolsuper FROM pg_roles WHERE rolname = 'shop') FROM post ORDER BY id"
    expected = [(number, body, False) for number, body in enumerate([*BODIES, "new"], 1)]
    assert rows_of(sql, query, user="shop") == expected


@pytest.mark.slow
def test_dump_of_another_owner_names_remedies_that_work(dump):
    with pytest.raises(
        InvalidInput, match=r'role "shop" does not exist: .*user=.*--no-owner --no-privileges'
    ):
        rows_of(dump().decode(), "SELECT 1")
    assert rows_of(dump("--no-owner", "--no-privileges").decode(), "SELECT count(*) FROM post") == [(3,)]
    with pytest.raises(InvalidInput, match=r"connect.*without --create"):
        Postgres(sql=dump("--create").decode())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "words"),
    [
        ("FROM stdin;\nx\n\\.\n", "invalid input syntax"),
        ("FROM PROGRAM 'true'", "superuser|permission denied"),
    ],
)
def test_copy_that_the_server_refuses_is_an_error(rest, words):
    with pytest.raises(InvalidInput, match=words):
        rows_of(f"CREATE TABLE t (n int); COPY t {rest}", "SELECT 1")


@pytest.mark.parametrize(
    ("sql", "words"), [("\\i other.sql", "psql command .*other.sql"), ("COPY t FROM stdin;\n1\n", "no line")]
)
def test_script_that_only_psql_could_run_is_refused(sql, words):
    with pytest.raises(InvalidInput, match=words):
        Postgres(sql=sql)


def test_ordinary_sql_stays_one_unchanged_query():
    sql = "SET client_encoding = 'UTF8'; SELECT '\n\\restrict a\n', $$;COPY t FROM stdin;$$; -- end"
    assert [*queries_of(sql)] == [Query(sql)]
