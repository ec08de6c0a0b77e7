"""Unique keys built from the arguments of a call."""

from typing import Any

import pytest
from pydantic import BaseModel, SecretStr

from quorker import App, Enqueuing, Retry, current_job
from quorker.testing import AppUnderTest
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds


class Login(BaseModel):
    token: SecretStr


def key_of(task: Any, *args: Any, **kwargs: Any) -> str:
    key: str = task.new_job(*args, **kwargs).unique_key
    return key


def first_letter(name: str) -> str:
    return name[0]


def parity(user_id: int) -> int:
    return user_id % 2


def braces(order: dict[str, int]) -> str:
    return "{page}"


def test_unique_key_contains_arguments(app: App, quorker: AppUnderTest) -> None:
    @app.task(unique="sync:{user_id}")
    def sync(user_id: int, *, full: bool = False) -> None: ...

    first = sync.enqueue(1)
    assert sync.enqueue(user_id=1, full=True) == first
    assert sync.enqueue(2) != first
    quorker.drain()
    assert sync.enqueue(1) != first


def test_key_of_a_task_is_a_format_string_or_a_function(app: App) -> None:
    @app.task(unique="{order[id]}/{kind}", unique_while="queued")
    def bill(order: dict[str, int], kind: str = "mail") -> None: ...

    @app.task(unique=first_letter)
    def greet(name: str) -> None: ...

    assert key_of(bill, {"id": 7}) == "7/mail"
    assert bill.new_job({"id": 7}).unique_ms == bounds.UNTIL_START
    assert key_of(greet, "ada") == "a"
    assert key_of(greet.using(priority=1), "ada") == "a"
    assert key_of(greet.using(unique="all"), "ada") == "all"


def test_unique_key_given_to_the_using_method_is_formatted_with_the_arguments(
    app: App, quorker: AppUnderTest
) -> None:
    """`using` took the braces literally, where `@app.task` fills them in. All orders had one key,
    so only the first was billed."""

    @app.task
    def bill(order: dict[str, int], page: int = 7) -> None: ...

    each = bill.using(unique="bill:{order[id]}")
    assert each.enqueue({"id": 1}) == each.enqueue({"id": 1}) != each.enqueue({"id": 2})
    for key, made in (("{page}", "7"), ("{page.real}", "7"), ("{page!r}", "7"), ("{page:03d}", "007")):
        assert key_of(bill.using(unique=f"p:{key}"), {}) == f"p:{made}"
    assert key_of(bill.using(unique=braces), {}) == "{page}"


def test_braces_of_json_text_in_a_unique_key_are_not_treated_as_placeholders(app: App) -> None:
    @app.task
    def sync(user_id: int) -> None: ...

    for data in ("{", "}{", "{}", '{"a": {"b": 1}}', "{1, 2}", "{a50e8400-e29b}", "{{}}", "{x", "{x-"):
        assert key_of(sync.using(unique=f"of {data}"), 7) == f"of {data}"
        assert key_of(sync.using(unique=f"{data} {{user_id}}"), 7) == f"{data} 7"
    assert key_of(sync.using(unique="{a-{user_id}}"), 7) == "{a-7}"


def test_doubled_braces_in_a_unique_key_give_literal_braces(app: App) -> None:
    """Each text loses one pair of braces, so different texts stay different."""

    @app.task
    def sync(user_id: int) -> None: ...

    for data in ("{user_id}", "{other}", "{{other}}", "{a: 1}"):
        assert key_of(sync.using(unique=f"of {{{data}}}"), 7) == f"of {data}"


@pytest.mark.parametrize("name", ["usr", "usr.id", "usr[id]", "usr!r", "usr:03d", " user_id ", "user_id+1"])
def test_key_with_an_unknown_argument_is_refused(app: App, name: str) -> None:
    """All jobs would have the same key, and all but the first would be lost."""

    @app.task
    def sync(user_id: int) -> None: ...

    with pytest.raises(InvalidInput, match=r"names '.*', which is no argument of sync\(user_id.*write \{\{"):
        sync.using(unique=f"sync:{{{name}}}")


@pytest.mark.parametrize("field", ["{user_id:99999}", "{user_id:99999}{user_id}", "{user_id.__class__}"])
def test_unique_key_refuses_dunder_attributes_and_huge_widths(app: App, field: str) -> None:
    @app.task
    def sync(user_id: int) -> None: ...

    with pytest.raises(InvalidInput, match="is no field for a key"):
        sync.using(unique=f"of {field}")


def test_unique_key_of_a_recurring_job_is_formatted_with_its_arguments(app: App) -> None:
    @app.recurring(every=60, args=[7], unique="remind:{user_id}")
    @app.task(unique="{user_id}")
    def remind(user_id: int) -> None: ...

    assert app.declared["remind"].command.job.unique_key == "remind:7"
    assert key_of(remind, 7) == "7"


@pytest.mark.parametrize(
    ("key", "word"),
    [
        ("{usr}", r"the unique key '\{usr\}' names 'usr', which is no argument of t\(x"),
        ("{x", "is no format string"),
        ("", "give a format string"),
        (7, "give a format string"),
    ],
)
def test_wrong_key_of_a_task_is_refused(app: App, key: Any, word: str) -> None:
    def t(x: int) -> None: ...

    with pytest.raises(InvalidInput, match=word):
        app.task(unique=key)(t)


@pytest.mark.parametrize("key", ["", 7])
def test_wrong_key_of_a_single_call_is_refused(app: App, key: Any) -> None:
    @app.task
    def t(x: int) -> None: ...

    with pytest.raises(InvalidInput, match="unique="):
        t.using(unique=key)


def test_too_long_key_is_refused(app: App) -> None:
    @app.task(unique="{x}")
    def t(x: str) -> None: ...

    with pytest.raises(InvalidInput, match=r"unique key has 1000 characters: .* 1 to 512"):
        t.enqueue("y" * 1000)


def test_key_belongs_to_its_task_and_tenant(app: App, quorker: AppUnderTest) -> None:
    @app.task(unique="{user}")
    def welcome(user: int) -> str:
        return "welcome"

    @app.task(unique="{user}")
    def invoice(user: int) -> str:
        return f"invoice of {current_job.tenant} with {current_job.headers}"

    calls = [welcome.call(7), *[invoice.using(tenant=name).call(7) for name in ("acme", "bakery")]]
    jobs = [call.enqueue() for call in calls]
    assert app.enqueue_many(calls) == jobs
    quorker.drain()
    assert [job.result() for job in jobs] == [
        "welcome",
        "invoice of acme with {}",
        "invoice of bakery with {}",
    ]


def test_group_shares_a_key_even_if_it_has_a_secret(app: App, quorker: AppUnderTest) -> None:
    @app.task(unique="{login.token}", unique_group="sync")
    def pull(login: Login) -> None: ...

    @app.task(unique="{login.token}")
    def push(login: Login) -> None: ...

    login = Login(token=SecretStr("a"))
    first = pull.enqueue(login)
    assert push.using(unique_group="sync").enqueue(login) == first
    assert first not in (push.enqueue(login), pull.using(tenant="acme").enqueue(login))


def test_find_job_asks_for_more_only_if_the_key_is_ambiguous(app: App, quorker: AppUnderTest) -> None:
    @app.task(unique="{number}", name="render")
    def render(number: int) -> None: ...

    acme = render.using(tenant="acme").enqueue(1)
    assert (app.find_job(unique="1"), app.find_job(unique="1", tenant="bakery")) == (acme, None)
    bakery = render.using(tenant="bakery").enqueue(1)
    with pytest.raises(InvalidInput, match=r"several jobs hold.*tenant='bakery'"):
        app.find_job(unique="1")
    assert app.find_job(unique="1", task="render", tenant="bakery") == bakery


def test_key_keeps_its_scope_in_a_filter(app: App) -> None:
    @app.task
    def mail() -> None: ...

    for task in (mail, mail.using(unique="old"), mail.using(unique_group="letters")):
        call = Enqueuing(task.new_job(), task)
        call.change(unique="new")
        call.change(retry=Retry(max=1))
        assert call.job == task.using(unique="new", retry=Retry(max=1)).new_job()


def test_bodies_batches_and_schedules_scope_their_keys(app: App, quorker: AppUnderTest) -> None:
    @app.task(unique="key")
    def leaf() -> None: ...

    @app.task(unique="key", durable=True)
    def flow() -> str:
        return leaf.enqueue().id

    @app.task(unique="key")
    def other() -> None: ...

    parent = flow.using(tenant="acme").enqueue()
    waiting = leaf.using(delay="1h").enqueue()
    with app.batch("import") as batch:
        other.using(batch=batch).enqueue()
    app.schedules.set("tick", leaf.using(tenant="bakery").call(), every="1h")
    assert app.schedules.trigger("tick") != waiting
    quorker.drain()
    assert parent.result() not in (parent.id, waiting.id)
