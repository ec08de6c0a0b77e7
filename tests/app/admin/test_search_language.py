"""What is typed into the search box."""

from datetime import datetime

import pytest

from quorker.admin.search_language import read_search, read_zone, search_in_errors, value_of, with_term
from quorker_core.errors import InvalidInput

NOW = 10_000_000


def test_search_terms_are_parsed_into_the_fields_of_a_job_search():
    search = read_search(
        'state:failed,deleted task:send_* queue:mail tag:eu error:"timed out" since:10s', NOW
    )
    assert search.states == ("Failed", "Deleted")
    assert (search.task, search.queue, search.tag, search.error) == ("send_*", "mail", "eu", "timed out")
    assert search.created_from == NOW - 10_000


def test_number_that_looks_like_a_date_is_not_taken_for_seconds():
    with pytest.raises(InvalidInput, match="write 2027-01-04 or 20270104s"):
        read_search("after:20270104", NOW)
    assert read_search("after:31536000", 10**12).created_from == 10**12 - 31_536_000_000


def test_single_word_searches_in_task_names():
    assert read_search("receipt", NOW).task == "*receipt*"
    assert read_search('"-mail"', NOW).task == "*-mail*"
    assert read_search("state:failed not", NOW).task == "*not*"


def test_argument_terms_can_have_a_path():
    search = read_search('args.user.id:42 args[0]:"two words"', NOW)
    assert [(each.root, each.steps, each.value) for each in search.where] == [
        ("user", ("id",), 42),
        ("args", (0,), "two words"),
    ]


@pytest.mark.parametrize(
    ("value", "at"),
    [
        ("2h", "2026-12-09T12:00"),
        ("13:30", "2026-12-09T13:30"),
        ("9:30", "2026-12-09T09:30"),
        ("15:30", "2026-12-08T15:30"),
        ("2026-12-01", "2026-12-01T00:00"),
        ("2026-12-01T10:00+02:00", "2026-12-01T08:00"),
    ],
)
def test_time_in_a_search_can_be_an_age_or_a_utc_time(value, at):
    def ms(text):
        return datetime.fromisoformat(f"{text}+00:00").timestamp() * 1000

    now = round(ms("2026-12-09T14:00"))
    found = read_search(f"after:{value} before:{value} changed:{value}", now)
    assert {found.created_from, found.created_until, found.changed_from} == {ms(at)}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("queu:mail", "Did you mean 'queue'"),
        ('error:"open', "cannot read"),
        ("state:lost", "there is no state 'lost'"),
        ("since:soon", "since is 'soon': write 2h"),
        ("since:2h after:13:30", "after: twice"),
        ("task:a task:b", "twice"),
        ("bank is closed", 'write error:"timed out"'),
        ("-mail", "no negation"),
        ("-since:2h", "only -task, -queue"),
        ("-args.id:1", "no negation"),
        ("queue:a,", "queue=''"),
        ("state:failed -state:failed", "excludes every state"),
        ("tz:Mars/Base", "no time zone"),
        ("tz:../x", "no time zone"),
        ("longer:nan", "not a duration"),
        ("after:" + "9" * 400, "write 2h"),
        ("NOT state:failed", "no negation"),
        ("state:failed or state:deleted", "no operators"),
        ("state:failed queue:", "queue: has no value"),
        ("argsuser:1", "no 'argsuser' to search by"),
        ("x" * 2000, "at most 1000"),
    ],
)
def test_invalid_search_term_is_refused_with_an_explanation(text, error):
    with pytest.raises(InvalidInput, match=error):
        read_search(text, NOW)


@pytest.mark.parametrize(
    ("text", "search"),
    [
        ("ValueError", "error:ValueError"),
        ("ValueError: no address", 'error:"ValueError: no address"'),
        ('"timed out"', 'error:"timed out"'),
        ("wrong state: open", 'error:"wrong state: open"'),
        ("state:failed bank", ""),
        ("args.user.id:42", ""),
        ("", ""),
    ],
)
def test_plain_text_is_converted_to_a_search_in_error_messages(text, search):
    assert search_in_errors(text) == search


def test_one_search_term_can_be_replaced():
    text = 'state:failed error:"timed out"'
    assert with_term(text, "state", "deleted") == 'error:"timed out" state:deleted'
    assert with_term(text, "state", "") == 'error:"timed out"'
    assert value_of(text, "error") == "timed out"
    assert with_term("", "error", 'Bad"Name') == 'error:"Bad""Name"'


@pytest.mark.parametrize(
    ("text", "zone", "at"),
    [
        ("after:15:50", "America/New_York", "2026-11-01T20:50"),
        ("after:21:30 tz:America/New_York", "UTC", "2026-11-01T01:30"),  # the day before had summer time
        ("after:2026-07-01 tz:Europe/Berlin", "Asia/Tokyo", "2026-06-30T22:00"),
        ("after:19:00-05:00", "Asia/Tokyo", "2026-11-02T00:00"),
    ],
)
def test_times_are_read_in_the_zone_of_the_search(text, zone, at):
    now_wt, at_wt = (
        round(datetime.fromisoformat(f"{each}Z").timestamp() * 1000) for each in ("2026-11-02T01:00", at)
    )
    assert read_search(text, now_wt, read_zone(zone)).created_from == at_wt


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("5", 5),
        ('"5"', "5"),
        ("'-5.0'", "-5.0"),
        ('"true"', "true"),
        ("007", "007"),
        ('"[1, 2]"', [1, 2]),
        ("'a'", "'a'"),
        ("\"'5'\"", "'5'"),
        ('''"""5"""''', "5"),
    ],
)
def test_number_in_quotes_is_text_also_after_the_search_was_rewritten(written, value):
    search = f"args.x:{written}"
    for text in (search, with_term(search, "queue", "mail"), read_search(search, NOW).text):
        assert [repr(each.value) for each in read_search(text, NOW).where] == [repr(value)]
