"""Rewriting SQL for the clock changes keywords, and never data."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorker_sim.programs.databases.postgres.sql_rewriting import rewritten
from quorker_sim.programs.databases.postgres.timeout_settings import renamed, seconds_of

TRAPS = [
    *(
        "'",
        "''",
        '"',
        "\\",
        "\\'",
        "$",
        "$$",
        "$a$",
        "--",
        "/*",
        "*/",
        "/",
        "*",
        ";",
        "\n",
        "\r",
        " ",
        "é",
        "e",
    ),
    *("current_date", " CURRENT_TIMESTAMP ", "; SET lock_timeout = 1", " localtime(", "; DO ", " AS "),
]
TEXTS = st.lists(st.sampled_from(TRAPS), max_size=8).map("".join)


def escaped(text):
    return text.replace("\\", "\\\\").replace("'", "\\'")


def string_forms(text):
    doubled = text.replace("'", "''")
    return [
        f"'{doubled}'",
        f"E'{escaped(text)}'",
        f"e'' -- it's continued\n '{escaped(text)}'",
        "U&'" + doubled.replace("\\", "\\\\") + "'",
        f"$é1${text}$é1$",
    ]


def comment_forms(text):
    inner = text.replace("*", " * ")
    line = text.replace("\n", "").replace("\r", "")
    return [f"/* {inner} */", f"/*/* {inner} */ {inner} */", f"--{line}\n", f"--{line}\r"]


def name_of(text):
    return '"' + text.replace('"', '""') + '"'


STRINGS = TEXTS.flatmap(lambda text: st.sampled_from(string_forms(text)))
COMMENTS = TEXTS.flatmap(lambda text: st.sampled_from(comment_forms(text)))
COLUMNS = st.tuples(STRINGS, COMMENTS, TEXTS.map(name_of)).map(lambda each: "{}{} AS {}".format(*each))
FRAMES = [
    "{}",
    "DO $body${}$body$",
    "CREATE OR REPLACE FUNCTION f() RETURNS t AS $body${}$body$ LANGUAGE sql",
]


@given(st.lists(COLUMNS, min_size=2, max_size=5), st.sampled_from(FRAMES))
def test_strings_comments_and_quoted_names_never_change_but_the_keywords_between_them_do(columns, frame):
    def script(clock, timeout):
        return frame.format("SELECT " + f",{clock};SET {timeout}=1;SELECT ".join(columns))

    result = rewritten(script("Current_Date", "lock_timeout"))
    assert result.sql == script("pg_catalog.Current_Date()", "quorker.lock_timeout")


@given(st.lists(TEXTS).map("".join))
@example("DO $$ current_date")
def test_even_broken_sql_only_gains_prefixes_and_parentheses(sql):
    assert rewritten(sql).sql.replace("pg_catalog.", "").replace("quorker.", "").replace("()", "") == sql


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 1 AS current_date, t.localtime, 2 current_time, écurrent_date, a$current_date FROM t",
        "UPDATE t SET lock_timeout = 1",
        "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET lock_timeout = $$ 1, current_date $$",
        "CREATE RULE r AS ON INSERT TO t DO UPDATE u SET lock_timeout = 1",
        "COPY t TO STDOUT NULL AS $$a current_date$$",
        "CREATE FUNCTION f(a text = $$a current_date$$) RETURNS int AS $$ 1 + localtime $$ LANGUAGE plperl",
        "DO $$ DECLARE current_time int; BEGIN current_time := 1; END $$",
        "SELECT set_config('lock_timeout', '1s', true), 'about current_date', 'now or never'",
        "SET app.lock_timeout = 1",
    ],
)
def test_words_that_are_names_or_data_stay_without_a_warning(sql):
    result = rewritten(sql)
    assert (result.sql, result.doubts, result.refusals) == (sql, [], [])


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT localtime /**/ (2)", "SELECT pg_catalog.localtime /**/ (2)"),
        ('set local"lock_timeout" to 1', 'set local quorker."lock_timeout" to 1'),
        ("ALTER ROLE a SET statement_timeout = 1", "ALTER ROLE a SET quorker.statement_timeout = 1"),
        ("FOR i IN 0..current_date - d", "FOR i IN 0..pg_catalog.current_date() - d"),
        ("RESET lock_timeout", "RESET quorker.lock_timeout"),
    ],
)
def test_other_forms_are_rewritten(sql, expected):
    assert rewritten(sql).sql == expected


@pytest.mark.parametrize(
    ("sql", "words"),
    [
        ("INSERT INTO t VALUES ('today')", "'today'"),
        ("SELECT * FROM pg_catalog.pg_stat_activity", "pg_stat_activity"),
        ("CREATE UNLOGGED TABLE u ()", "unlogged"),
        ("SET synchronous_commit = off", "synchronous_commit"),
        ("SELECT set_config('synchronous_commit', 'off', true)", "synchronous_commit"),
        ("SELECT gen_random_bytes(1)", "does not follow the seed"),
        ("CREATE FUNCTION f() RETURNS date AS 'SELECT current_date' LANGUAGE sql", "in a string"),
        ("DO $$ BEGIN EXECUTE 'SET lock_timeout = 1'; END $$", "in a string"),
        ("DO $$ BEGIN SET lock_timeout = 1; END $$", "in a function"),
        ("DO $$ BEGIN LISTEN news; END $$", "LISTEN"),
    ],
)
def test_what_may_not_be_simulated_gets_a_warning(sql, words):
    (doubt,) = rewritten(sql).doubts
    assert words in doubt


@pytest.mark.parametrize(
    "sql", ["SET synchronous_commit TO on", "SHOW synchronous_commit", "SELECT unlogged"]
)
def test_durable_settings_cause_no_doubt(sql):
    assert not rewritten(sql).doubts


@pytest.mark.parametrize(
    "value",
    [
        "'now'::date",
        "'today 10:00 Europe/Berlin'::timestamptz",
        "timestamp '10:00 tomorrow'",
        "'NOW()'::timestamptz",
        "'[today,tomorrow)'::daterange",
        "timestamp '9:00 am today UTC'",
        "timestamp ' Today '",
        "CAST('tomorrow 9:00' AS timestamptz)",
    ],
)
def test_a_certain_reading_of_the_real_clock_is_refused(value):
    assert "use now()" in rewritten(f"SELECT {value}").refusals[0]


def test_a_timeout_is_noticed_anywhere_beside_set_config():
    assert rewritten("SELECT set_config(k, '1s', false) FROM (VALUES ('lock_timeout')) x (k)").sets_timeout


def test_timeouts_are_read_and_renamed_in_all_their_forms():
    assert [*map(seconds_of, ("0", "250", " 1.5 s", "2min", "soon", "-1"))] == [0, 0.25, 1.5, 120, None, None]
    given = {
        "user": "lock_timeout",
        "lock_timeout": "1",
        "options": "-c lock_timeout=1 --statement-timeout=2",
    }
    assert renamed(given) == {
        "user": "lock_timeout",
        "quorker.lock_timeout": "1",
        "options": "-c quorker.lock_timeout=1 --quorker.statement-timeout=2",
    }
