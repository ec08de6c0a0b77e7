"""Races sees, compares and restores the rows of any schema."""

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import SimulationWarning
from tests.sim.races.direct import POSTS, found, like, like_safely, races_of, run
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]

ODD = '''"a.b"."it's ""[x]"" %s"'''
TABLES = f"""
CREATE SCHEMA "a.b";
CREATE TABLE {ODD} (t int, gone int, "Two Words" json, twice int GENERATED ALWAYS AS (2 * t) STORED,
    id int GENERATED ALWAYS AS IDENTITY, f float8, at date, list text[], spot point, data bytea);
ALTER TABLE {ODD} DROP gone;
INSERT INTO {ODD} (t, "Two Words", f, at, list, spot, data)
    VALUES (1, '{{"a":  [1]}}', 1 / 3.0, '2020-01-02', '{{"x,y",NULL}}', '(1,2)', 'z');
CREATE TABLE line AS SELECT 1 AS t FROM generate_series(1, 3);
CREATE TABLE emptied AS SELECT generate_series(1, 3) AS t;
CREATE TABLE part (n int) PARTITION BY LIST (n);
CREATE TABLE part1 PARTITION OF part FOR VALUES IN (1);
CREATE TABLE part2 PARTITION OF part DEFAULT;
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (parent int REFERENCES parent ON DELETE CASCADE);
INSERT INTO part VALUES (1); INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1);
ALTER TABLE parent ENABLE ROW LEVEL SECURITY
"""
BUMP = "UPDATE post SET likes = likes + 1"
HIDDEN = f"""{POSTS};
CREATE VIEW article AS SELECT * FROM post;
CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {BUMP}; RETURN NULL; END $$;
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (of int REFERENCES parent ON DELETE CASCADE);
CREATE TRIGGER bump AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION bump();
INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1);
CREATE PROCEDURE dynamic() LANGUAGE plpgsql AS $$ BEGIN EXECUTE '{BUMP}'; END $$
"""


def test_each_trial_begins_with_the_same_rows():
    starts = []
    tables = (
        f"SELECT (r.*)::text FROM {name} r" for name in (ODD, "line", "emptied", "part1", "part2", "child")
    )
    dump = f"SELECT array_agg(x ORDER BY x)::text FROM ({' UNION ALL '.join(tables)}) rows (x)"

    def change():
        starts.append(run(dump))
        run(
            "SET DateStyle = 'SQL, DMY'; SET extra_float_digits = -5",
            f"UPDATE {ODD} SET t = t + 1; UPDATE {ODD} SET t = t; UPDATE part SET n = n + 1; DELETE FROM parent;"
            "DELETE FROM line WHERE ctid = (SELECT min(ctid) FROM line);"
            "INSERT INTO emptied VALUES (4); TRUNCATE emptied; INSERT INTO emptied VALUES (5);"
            "SAVEPOINT s; DELETE FROM line; ROLLBACK TO s",
        )

    search = races_of(change, sql=TABLES).check()
    assert len({*starts}) == 2  # before and after one call
    assert starts.count(starts[0]) >= search.trials


def test_conflicts_behind_views_cascades_triggers_and_procedures_are_tried():
    def by_view():
        run("UPDATE article SET likes = likes + 1")

    def by_cascade():
        run("DELETE FROM parent")

    def by_procedure():
        run("CALL dynamic()")

    def apart():
        run("INSERT INTO note DEFAULT VALUES")

    search = races_of(like, by_view, by_cascade, by_procedure, apart, sql=HIDDEN).search()
    [report] = search.reports
    assert report.accept == [
        f"{name} & like: post.likes" for name in ("like", "by_view", "by_cascade", "by_procedure")
    ]
    assert "apart & like" in search.skipped


def test_printed_entries_accept_odd_names_and_partitions():
    def count():
        t = run(f"SELECT t FROM {ODD}")
        run(f"UPDATE {ODD} SET t = {t + 1}; UPDATE part SET n = {t + 1}")

    entries, table = found(count, sql=TABLES), """a.b.it's "[x]" %s"""
    assert entries == {f"count & count: {place}" for place in (f"{table}.t", f"{table}.twice", "part.n")}
    assert not found(count, sql=TABLES, accept=[*entries])


def test_trials_rewrite_no_unchanged_row():
    sql = "CREATE TABLE big (id int PRIMARY KEY, n int); INSERT INTO big SELECT generate_series(1, 20000), 0"
    read = []

    def count():
        run("UPDATE big SET n = n + 1 WHERE id = 7")
        read.append(run("SELECT xmin::text FROM big WHERE id = 8"))

    races_of(count, sql=sql).check()
    assert len({*read}) == 1


def test_constraints_do_not_run_as_a_superuser_while_rows_are_restored():
    check = "ALTER TABLE post ADD CHECK (current_setting('is_superuser') = 'off' AND session_user !~ 'admin')"
    assert not found(like_safely, sql=f"{POSTS}; {check}")


def test_what_cannot_be_restored_is_named():
    def refresh():
        run(BUMP, "CREATE TEMP TABLE scratch ()", "REFRESH MATERIALIZED VIEW copied")

    with pytest.warns(SimulationWarning, match="a call runs REFRESH MATERIALIZED VIEW, which Races neither"):
        found(refresh, sql=f"{POSTS}; CREATE MATERIALIZED VIEW copied AS TABLE post")
    with pytest.raises(InvalidInput, match="the trigger 'bump' would fire"):
        found(like, sql=f"{HIDDEN}; ALTER TABLE child ENABLE ALWAYS TRIGGER bump")


def test_old_row_that_breaks_a_check_is_named_with_a_remedy_that_works():
    sql = f"{POSTS}; ALTER TABLE post ADD CONSTRAINT liked CHECK (likes > 0) NOT VALID"
    with pytest.raises(InvalidInput, match=r"breaks 'liked', which is NOT VALID\. Correct that row"):
        found(like_safely, sql=sql)
    assert not found(like_safely, sql=f"{sql}; UPDATE post SET likes = 1")
