"""A correct program gets no report, and a faulty one does not pass without a word."""

import itertools
import json
import logging
import random
import re
import socket
import threading
import time
import uuid
from pathlib import Path

import psycopg
import pytest
import redis

from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, Postgres, Programs, Races, Redis, SimulationWarning
from tests.sim.races.direct import POSTS, connect, found, like, like_safely, races_of, response, run
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]

SEATS = f"{POSTS}; CREATE TABLE seat AS SELECT generate_series(1, 50) AS id, false AS is_taken, '{{}}'::jsonb AS tags"


def write_note(text):
    run("SELECT count(*) FROM note", f"INSERT INTO note (text) VALUES ('{text}')")


def stopwatch():
    began = time.monotonic()
    like_safely()
    write_note(int(100 * (time.monotonic() - began)))


def stamp():
    write_note(int(time.time()))
    return {"id": str(uuid.uuid4()), "tags": {"a", "b"}, "object": object()}


def take_any_seat():
    with connect() as db:
        (seat,) = db.execute(
            "SELECT id FROM seat WHERE NOT is_taken LIMIT 1 FOR UPDATE SKIP LOCKED"
        ).fetchone()
        db.execute("UPDATE seat SET is_taken = true WHERE id = %s", [seat])


def add_random_key():
    run(f"UPDATE seat SET tags = tags || '{json.dumps({str(uuid.uuid4()): 1})}' WHERE id = 1")


def like_with_retries():
    try:
        run("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "TABLE post", "UPDATE post SET likes = likes + 1")
    except psycopg.errors.SerializationFailure:
        like_with_retries()


def like_under_advisory_lock():
    with connect() as db:
        db.execute("SELECT pg_advisory_xact_lock(1)")
        like()


def test_correct_calls_get_no_report():
    for calls in (
        (stopwatch, take_any_seat),
        (stamp, like_with_retries),
        (add_random_key, like_under_advisory_lock),
    ):
        races_of(*calls, sql=SEATS).check()


@pytest.mark.filterwarnings("ignore:not tested. these differences did not repeat")
def test_random_choice_gets_no_report():
    def coin():
        write_note(random.choice(["ann", "bob"]))

    assert not races_of(coin, crashes=True).search().reports


def test_varying_values_do_not_hide_a_bug():
    def take_seat():
        run(
            f"UPDATE seat SET is_taken = true WHERE id = {run('SELECT id FROM seat WHERE NOT is_taken LIMIT 1')}"
        )

    def add_key():
        tags = run("SELECT tags FROM seat WHERE id = 1") | {str(uuid.uuid4()): 1}
        run(f"UPDATE seat SET tags = '{json.dumps(tags)}' WHERE id = 1")

    def number():
        like_safely()
        return {"id": str(uuid.uuid4()), "likes": run("SELECT likes FROM post")}

    assert "take_seat & take_seat: seat.is_taken" in found(take_seat, sql=SEATS)
    assert found(add_key, number, sql=SEATS) == {
        "add_key & add_key: seat.tags",
        "number & number: number().likes",
    }


@pytest.mark.parametrize(("status", "entries"), [(409, set()), (503, {"edit & edit: status 503"})])
def test_loser_must_be_refused_cleanly(status, entries):
    def edit():
        with connect() as db:
            seen = db.execute("SELECT likes FROM post").fetchone()
            return response(
                200
                if db.execute("UPDATE post SET likes = likes + 1 WHERE likes = %s", seen).rowcount
                else status
            )

    assert found(edit) == entries


@pytest.mark.parametrize("allowed", [1, 3, 5, 7])
def test_throttle_in_memory_stops_the_search(allowed):
    counter = itertools.count()

    def throttled():
        return response(429) if next(counter) >= allowed else like() or response(200)

    with pytest.raises(
        InvalidInput, match=r"disagree: throttled ends first with status 200, and later with status 429"
    ):
        found(throttled)


def test_cache_in_memory_stops_the_search():
    counter = itertools.count()

    def cached():
        if not next(counter):
            like()

    with pytest.raises(InvalidInput, match=r"cached alone disagree: post has first 1 new .* later 0 new"):
        found(cached)


def test_call_that_fails_alone_stops_the_search():
    def broken():
        run("SELECT 'the disk is full\x1b[2J'")
        raise ValueError("no\x1b[2J")

    with pytest.raises(
        InvalidInput, match=r"broken fails even alone, with ValueError .* at test_verdicts.py:\d+"
    ) as caught:
        found(like, broken)
    [story] = caught.value.__notes__
    assert "the disk is full" in story
    assert "\x1b" not in story
    assert "fails even alone" not in story


def test_later_disagreement_keeps_the_earlier_reports():
    counter = itertools.count()

    def throttled():
        return response(429) if next(counter) >= 2 else like_safely()

    with pytest.warns(SimulationWarning, match="stopped early, because the serial runs of throttled"):
        search = races_of(like, throttled).search()
    assert [each.title for each in search.reports] == ["like & like"]
    assert search.not_reached == ["throttled & throttled", "like & throttled"]


def test_search_that_tests_nothing_does_not_pass():
    def logged_out():
        return {"detail": "log in first"}

    with pytest.raises(NotTested, match="has tested nothing") as caught:
        races_of(logged_out, crashes=True).search()
    assert "logged_out conflicts with no call" in str(caught.value)


def test_accepted_extra_row_does_not_hide_a_lost_update_in_its_table():
    def add():
        if not run("SELECT count(*) FROM post WHERE id = 2"):
            run("INSERT INTO post VALUES (2, 0)")

    def add_and_like():
        add()
        run(f"UPDATE post SET likes = {run('SELECT max(likes) + 1 FROM post')} WHERE id = 1")

    [entry] = found(add)
    accept = [entry.removeprefix("add & add: ")]
    assert found(add_and_like, accept=accept) == {"add_and_like & add_and_like: post.likes"}


def test_errors_of_different_statements_are_not_grouped():
    def insert_once(table):
        with connect(autocommit=True) as db:
            if not db.execute(f"TABLE {table}").rowcount:
                like_safely()
                db.execute(f"INSERT INTO {table} VALUES (1)")

    def ann():
        insert_once("a")

    def bob():
        insert_once("b")

    sql = f"{POSTS}; CREATE TABLE a (id int UNIQUE); CREATE TABLE b (id int UNIQUE)"
    assert [each.title for each in races_of(ann, bob, sql=sql).search().reports] == ["ann & ann", "bob & bob"]


def test_wait_names_the_call_that_has_the_lock():
    def add():
        run("INSERT INTO a SELECT 1 WHERE NOT EXISTS (TABLE a)")

    [report] = races_of(add, sql="CREATE TABLE a (id int UNIQUE)").search().reports
    assert "add 2 | waits for a lock of add 1: INSERT" in str(report)


def test_difference_that_does_not_repeat_is_not_tested():
    starts = []

    def moody():
        return like() if len(starts) == 1 else like_under_advisory_lock()

    with pytest.raises(NotTested, match=r"did not repeat after a fresh start: moody & moody: post\.likes"):
        races_of(moody, setup=lambda: starts.append(1)).check()


def test_search_names_what_it_has_not_tested_with_entries_that_accept_it():
    locks = []

    def locked():
        with locks[0]:
            like()

    def upload():
        Path("/data/photo").write_text("x")

    def check(accept):
        locks.clear()
        return races_of(locked, upload, setup=lambda: locks.append(threading.Lock()), accept=accept).check()

    with pytest.raises(NotTested) as caught:
        check([])
    for words in ("locked & locked never overlapped", "but changes no row", "such as /data/photo"):
        assert words in str(caught.value)
    entries = re.findall("add '(.*)' to `accept`", str(caught.value))
    assert entries == ["upload alone: no change", "locked & locked: no overlap", "files of c1"]
    with pytest.warns(SimulationWarning, match=r"'post\.liks', which matches no"):
        assert len(check([*entries, "post.liks"]).warnings) == 1


def test_error_of_a_call_that_runs_alone_must_be_expected():
    def noisy():
        like_safely()
        logging.getLogger("shop").error("no mail", exc_info=RuntimeError())

    with pytest.raises(NotTested, match="noisy runs alone, a program has the error RuntimeError"):
        races_of(noisy).check()
    Races(Programs({"db": Postgres(sql=POSTS)}, expected_errors=RuntimeError), [noisy], crashes=False).check()


def test_redis_is_restored_and_its_race_shows_in_the_rows():
    def give_ticket():
        with redis.Redis("cache") as cache:
            cache.set("ticket", 1, ex=60)
            cache.pipeline().hset("h", "a", 1).sadd("s", 1).zadd("z", {"a": 1}).xadd("x", {"a": 1}).execute()

    def use_ticket():
        with redis.Redis("cache") as cache:
            if cache.get("ticket"):
                run("UPDATE post SET likes = likes + 1")
                cache.delete("ticket")

    assert found(use_ticket, hosts={"cache": Redis()}, setup=give_ticket) == {
        "use_ticket & use_ticket: post.likes"
    }


def test_retried_call_must_be_done_once():
    assert not found(like_safely, crashes=True)
    assert found(like_safely, crashes=True, retried=[like_safely]) == {"like_safely interrupted: post.likes"}


@pytest.mark.parametrize("is_atomic", [True, False])
def test_worker_that_polls_beats_and_logs_its_starts(is_atomic):
    def worker():
        run("INSERT INTO boot DEFAULT VALUES")
        with connect(autocommit=not is_atomic) as db:
            while True:
                db.execute("UPDATE worker SET seen = now()")
                db.commit()
                if count := db.execute("DELETE FROM note").rowcount:
                    db.execute("UPDATE post SET likes = likes + %s", [count])
                db.commit()
                time.sleep(2)

    def order():
        write_note("job")

    sql = f"{POSTS}; CREATE TABLE worker AS SELECT 1 AS id, now() AS seen; CREATE TABLE boot (id serial)"
    with pytest.warns(SimulationWarning, match="worker.seen changes without any call"):
        search = races_of(order, sql=sql, hosts={"worker": worker}, crashes=True).search()
    assert [each.accept for each in search.reports] == (
        [] if is_atomic else [["order interrupted: post.likes"]]
    )
    assert "background work compared, but never held (1): order" in search.evidence()


def test_stored_address_of_the_client_gets_no_report():
    def visit():
        run("TABLE post", f"UPDATE post SET address = '{socket.gethostbyname(socket.gethostname())}'")

    assert not found(visit, sql=f"{POSTS}; ALTER TABLE post ADD address text")


def test_stale_constant_is_found_in_a_column_that_varies_in_both_orders():
    def start():
        run("UPDATE timer SET began = now(), due = now() + grace")

    def extend():
        began = run("SELECT began FROM timer")
        run(f"UPDATE timer SET grace = '2h', due = timestamptz '{began}' + '2h'")

    sql = "CREATE TABLE timer AS SELECT now() AS began, interval '1h' AS grace, now() AS due"
    assert found(start, extend, sql=sql) == {"extend & start: timer.due"}


def test_repeated_reads_do_not_push_the_writes_out_of_a_report():
    def chatty():
        with connect() as db:
            likes = [db.execute("SELECT likes FROM post").fetchone()[0] for _ in range(16)][-1]
            db.execute("UPDATE post SET likes = %s", [likes + 1])

    [report] = races_of(chatty).search().reports
    assert str(report).count("| UPDATE post SET likes = 1") == 2


def test_snapshot_that_is_older_than_the_first_conflict_is_tried():
    def edit():
        run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "TABLE note", "UPDATE post SET id = 2")

    def bump():
        with connect(autocommit=True) as db:
            db.execute("UPDATE post SET likes = likes + 1")

    assert found(edit, bump, accept=["edit & edit: *"]) == {"bump & edit: SerializationFailure"}


@pytest.mark.parametrize("is_early", [True, False])
def test_job_before_its_commit_is_found_and_a_stored_duration_is_not(is_early):
    def confirm(note):
        time.sleep(0.025)
        run(f"UPDATE note SET text = 'confirmed' WHERE id = {note}")

    def order():
        began = time.monotonic()
        with connect(autocommit=not is_early) as db:
            note = db.execute("INSERT INTO note (text) VALUES ('new') RETURNING id").fetchone()
            threading.Thread(target=confirm, args=note).start()
            db.execute("INSERT INTO took VALUES (%s)", [(time.monotonic() - began) // 0.025])

    search = races_of(order, sql=f"{POSTS}; CREATE TABLE took (ticks int)").search()
    assert [each.accept for each in search.reports] == [["order & order: note.text"]] * is_early
    assert ("background | UPDATE note" in str(search)) == is_early
    assert "took.ticks" in search.as_dict()["varying"]


def test_early_job_is_found_although_the_job_of_a_second_call_repairs_its_result():
    def copy():
        time.sleep(0.025)
        run("UPDATE listing SET likes = (SELECT likes FROM post)")

    def publish():
        with connect() as db:
            db.execute("UPDATE post SET likes = likes + 1")
            threading.Thread(target=copy).start()

    [report] = races_of(publish, sql=f"{POSTS}; CREATE TABLE listing AS TABLE post").search().reports
    assert report.accept == ["publish & publish: listing.likes"]
    assert "background work runs while publish is held before its commit" in str(report)


def test_hold_before_the_commit_is_confirmed_although_other_holds_do_not_repeat():
    starts = []

    def unlock_early():
        with connect() as db:
            db.execute("SELECT pg_advisory_lock(%s)", [random.getrandbits(30) if len(starts) == 1 else 0])
            likes = [db.execute("SELECT likes FROM post").fetchone()[0] for _ in range(3)]
            db.execute("UPDATE post SET likes = %s", [likes[0] + 1])
            db.execute("SELECT pg_advisory_unlock_all()")

    assert found(unlock_early, setup=lambda: starts.append(1)) == {"unlock_early & unlock_early: post.likes"}


def test_one_race_and_one_interrupted_call_get_one_report_each():
    def replace():
        old = {table: run(f"SELECT id FROM {table}") for table in "ab"}
        for table, number in old.items():
            run(f"INSERT INTO {table} DEFAULT VALUES")
            run(f"DELETE FROM {table} WHERE id = {number}")

    sql = "".join(f"CREATE TABLE {each} (id serial); INSERT INTO {each} DEFAULT VALUES;" for each in "ab")
    race, interruption = races_of(replace, sql=sql, crashes=True).search().reports
    assert (race.title, interruption.title) == ("replace & replace", "replace interrupted")
    assert "also replace interrupted: " in str(interruption)
    assert not found(replace, sql=sql, crashes=True, accept=race.accept + interruption.accept)


def test_longer_loop_of_reads_needs_no_more_trials():
    def search(count):
        def read():
            run(*["TABLE post"] * count, "UPDATE post SET likes = likes + 1")

        return races_of(read).check()

    short, long = search(10), search(30)
    assert short.trials == long.trials
    assert ["loops of reads" in str(each) for each in (short, long)] == [False, True]


def test_long_loop_is_held_between_the_rows_that_the_other_call_changes():
    def total():
        with connect() as db:
            return sum(
                db.execute(f"SELECT cents FROM account WHERE id = {n}").fetchone()[0] for n in range(20)
            )

    def transfer():
        run("UPDATE account SET cents = cents + CASE id WHEN 3 THEN -1 ELSE 1 END WHERE id IN (3, 4)")

    sql = "CREATE TABLE account AS SELECT generate_series(0, 19) AS id, 5 AS cents"
    assert found(total, transfer, sql=sql) == {"total & transfer: total()"}
