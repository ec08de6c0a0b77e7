"""Output and exit codes of commands, against a real node."""

import json
import re
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker.cli import main, options, output, resources
from quorker_core.errors import (
    EXIT_CORRUPT,
    EXIT_NO_QUORUM,
    EXIT_OK,
    EXIT_REFUSED,
    EXIT_TIMEOUT,
    EXIT_USAGE,
    NotApplied,
)
from quorker_jepsen_like.commands import COMMAND, Quorker, Ran
from quorker_jepsen_like.waiting import until
from quorker_transport.client.client import Client
from quorker_transport.connection import QueryResult

pytestmark = pytest.mark.slow

TASKS = """
from quorker import App, NO_RETRY, Retry, current_job
app = App("shop")

@app.task(queue="mail", retry=NO_RETRY)
async def send(user: int, *, subject: str = "") -> str:
    if user < 0:
        raise ValueError(f"no user {user}")
    return f"{user} {subject}"

@app.task(queue="mail", mutex=True, rate="1/h", expires=86400)
async def hourly() -> None: ...

@app.task
def thumbnails(path: str, sizes: list[int]) -> int:
    return len(sizes)

@app.task(queue="mail")
async def talk(lines: int) -> None:
    for number in range(lines):
        current_job.progress(number + 1, lines, "talking")
        current_job.log(f"line {number}")
"""
JOB_ID = re.compile(r"[0-9A-Z]{13}")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Generator[str]:
    """The address of a running `quorker node`, in a directory with shop.py."""
    directory = tmp_path_factory.mktemp("node")
    (directory / "shop.py").write_text(TASKS)
    process = subprocess.Popen(
        [*COMMAND, "node", "shop:app", "--listen", "127.0.0.1:0", "--workers", "2", "--stop-at-eof"],
        cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    )  # fmt: skip
    assert process.stdout is not None
    line = process.stdout.readline()
    found = re.fullmatch(
        r"node 1 is up: cluster shop, (127\.0\.0\.1:\d+), data \.quorker/n1, 2 slots on mail, default \(Ctrl-C stops\)\n",
        line,
    )
    assert found, line
    yield found[1]
    process.terminate()
    process.wait(60)  # `communicate` closes its input, which would be a second reason to stop.
    rest, _ = process.communicate(timeout=60)
    assert (process.returncode, rest) == (EXIT_OK, "node 1 stops on SIGTERM\n")


@pytest.fixture
def quorker(
    node: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Quorker:
    """`quorker("status")` runs a command in its own directory; QUORKER_ADDRESS names the node."""
    monkeypatch.setenv("QUORKER_ADDRESS", node)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    (tmp_path / "shop.py").write_text(TASKS)

    def run(*arguments: str) -> Ran:
        code = main(arguments)
        out, err = capsys.readouterr()
        return Ran(code, out, err)

    return run


def ok(ran: Ran, note: str = "") -> str:
    assert (ran.code, ran.err) == (EXIT_OK, note)
    return ran.out


def by_name(task: str, options: str = "queue default, no timeout, 10 retries") -> str:
    """The note about a job enqueued without `--app`."""
    return f"quorker: the job has {options}: use --app MODULE:app (or QUORKER_APP) to apply the options of {task}\n"


def unchecked(task: str) -> str:
    """The notes about a job enqueued with `--unchecked`."""
    return by_name(task) + f"quorker: did not check that a worker has task '{task}': --app MODULE:app does\n"


def as_json(ran: Ran) -> Any:
    return json.loads(ok(ran))


def test_status_shows_the_member_its_leader_and_its_log(quorker: Quorker) -> None:
    shown = ok(quorker("status"))
    assert re.search(r"^member   1 \(leader, term \d+\)$", shown, re.MULTILINE)
    assert re.search(r"^members  1: 1 vote, 0 may fail$", shown, re.MULTILINE)
    assert re.search(r"^leader   1$", shown, re.MULTILINE), "a leader hears nobody"
    assert re.search(
        r"^log      applied (\d+), committed \d+, last \d+, behind by \d+$", shown, re.MULTILINE
    ), shown
    until(lambda: as_json(quorker("workers", "ls", "-o", "json")), "the workers have reported")
    found = as_json(quorker("status", "-o", "json"))
    assert found["member"]["leader"] == 1
    assert {queue["name"] for queue in found["queues"]} >= {"mail", "default"}


def test_enqueue_with_wait_prints_the_result(quorker: Quorker) -> None:
    shown = ok(
        quorker("job", "enqueue", "send", "42", "--kw", "subject=hello", "--queue", "mail", "--wait", "30"),
    )
    assert re.fullmatch(JOB_ID.pattern + r"  succeeded: '42 hello'\n", shown)


def test_enqueue_parses_each_argument_as_json_or_else_as_text(quorker: Quorker) -> None:
    ran = quorker("job", "enqueue", "thumbnails", "/a b.png", "[64, 128]", "--wait", "30", "-o", "json")
    found = json.loads(ok(ran))
    assert found["result"] == 2
    details = as_json(quorker("job", "show", found["id"], "-o", "json"))
    assert details["task"] == "thumbnails"
    assert details["state"] == "Succeeded"
    assert "thumbnails('/a b.png', [64, 128])" in ok(quorker("job", "show", found["id"]))


@pytest.mark.parametrize(
    ("given", "options"),
    [
        ((), "queue default, no timeout, 10 retries"),
        (("--queue", "mail"), "no timeout, 10 retries"),
        (("--queue", "mail", "--job-timeout", "2s"), "10 retries"),
        (("--retries", "0"), "queue default, no timeout"),
    ],
)
def test_enqueue_of_an_unknown_task_prints_the_default_options_that_it_uses(
    quorker: Quorker, given: tuple[str, ...], options: str
) -> None:
    ran = quorker("job", "enqueue", "future", "--unchecked", "--delay", "1h", *given)
    assert ran.err.startswith(by_name("future", options))
    ok(quorker("job", "delete", ran.out[:13]))


def test_enqueue_without_app_applies_the_options_and_warns_of_wrong_arguments(quorker):
    ran = quorker("job", "enqueue", "send", "--delay", "1h")
    assert "missing a required argument" in ran.err
    found = as_json(quorker("job", "show", ran.out[:13], "-o", "json"))
    assert (found["queue"], found["retry"]["attempts"]) == ("mail", 0)
    ok(quorker("job", "delete", found["id"]))


@pytest.mark.parametrize("more", [(), ("--app", "shop:app")])
def test_options_of_enqueue_override_those_of_the_task(quorker: Quorker, more: tuple[str, ...]) -> None:
    chosen = ("--queue", "default", "--job-timeout", "2s", "--retries", "3", "--delay", "1h", "-o", "json")
    job_id = as_json(quorker("job", "enqueue", "send", "1", *chosen, *more))["id"]
    found = as_json(quorker("job", "show", job_id, "-o", "json"))
    assert (found["queue"], found["timeout_ms"], found["retry"]["attempts"]) == ("default", 2000, 3)
    ok(quorker("job", "delete", job_id))


def test_job_shows_that_it_waits_for_its_limit(quorker: Quorker) -> None:
    """The first job uses up the rate of one an hour."""
    ok(quorker("job", "enqueue", "hourly", "--app", "shop:app", "--wait", "30"))
    job_id = as_json(quorker("job", "enqueue", "hourly", "--app", "shop:app", "-o", "json"))["id"]
    shown = ok(quorker("job", "show", job_id))
    assert re.search(r"^limit    +hourly, waiting for it$", shown, re.MULTILINE), shown
    assert re.search(r"^expires  +\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC$", shown, re.MULTILINE), shown
    assert re.search(r"^hourly +0 +1 +in \S+", ok(quorker("limit", "ls")), re.MULTILINE)
    (row,) = as_json(quorker("limit", "ls", "-o", "json"))
    assert (row["key"], row["running"], row["waiting"]) == ("hourly", 0, 1)
    assert 0 < row["next_start_in_ms"] <= 3_600_000
    assert "deleted" in ok(quorker("job", "delete", job_id))
    assert as_json(quorker("limit", "ls", "-o", "json"))[0]["waiting"] == 0


def test_failed_job_shows_its_error(quorker: Quorker) -> None:
    ran = quorker("job", "enqueue", "send", "--app", "shop:app", "--wait", "30", "--", "-3")
    assert ran.code == EXIT_REFUSED
    found = JOB_ID.search(ran.err)
    assert found
    assert ran.err == f"quorker: job {found[0]} failed: ValueError: no user -3\n"
    shown = ok(quorker("job", "show", found[0]))
    assert "error type: ValueError" in shown
    assert not re.search("token|_wt|_lt", shown)
    assert shown.rstrip().endswith("ValueError: no user -3")
    assert found[0] in ok(quorker("job", "ls", "--state", "failed", "--task", "sen*"))


def test_enqueue_with_a_unique_key_in_use_prints_the_existing_job(quorker: Quorker) -> None:
    options = ("--delay", "10m", "--unique", "k7", "--tag", "a", "--tag", "b", "--unchecked")
    shown = ok(
        quorker("job", "enqueue", "send", "7", *options), unchecked("send").removeprefix(by_name("send"))
    )
    assert re.fullmatch(JOB_ID.pattern + r"  scheduled for \d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC\n", shown)
    again = quorker("job", "enqueue", "send", "8", "--unique", "k7", "--app", "shop:app")
    note = f"quorker: no job was created: job {shown[:13]} holds the unique key 'k7'\n"
    assert ok(again, note)[:13] == shown[:13]
    rows = as_json(quorker("job", "ls", "--state", "scheduled", "--queue", "mail", "-o", "json"))
    assert [row["id"] for row in rows] == [shown[:13]]
    assert as_json(quorker("job", "show", shown[:13], "-o", "json"))["tags"] == ["a", "b"]


def stop_answers_after_a_write(monkeypatch: pytest.MonkeyPatch, *, is_silent: bool = False) -> None:
    """Queries after a write fail or get no reply."""
    submit, query, stored = Client.submit, Client.query, list[Any]()

    async def submit_and_note(client: Client, command: Any, **more: Any) -> Any:
        value = await submit(client, command, **more)
        stored.append(command)
        return value

    async def ask(client: Client, name: str, args: dict[str, Any], **more: Any) -> QueryResult:
        if not stored:
            return await query(client, name, args, **more)
        if is_silent:
            await trio.sleep_forever()
        raise NotApplied("no member answered within 3.0 s")

    monkeypatch.setattr(Client, "submit", submit_and_note)
    monkeypatch.setattr(Client, "query", ask)


@pytest.mark.parametrize(("is_silent", "why"), [(False, "no member answered"), (True, "no answer within")])
def test_enqueue_succeeds_even_if_reading_the_new_job_back_fails(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, is_silent: bool, why: str
) -> None:
    """The command reads the new job back. When that failed, it exited with an error and without
    the id, and a script that retried enqueued a second job."""
    monkeypatch.setattr(resources, "READ_BACK_SECONDS", 0.05)
    stop_answers_after_a_write(monkeypatch, is_silent=is_silent)
    ran = quorker("job", "enqueue", "send", "7", "--delay", "1h", "--app", "shop:app")
    assert ran.code == EXIT_OK
    assert re.fullmatch(JOB_ID.pattern + r"  scheduled for [\d :-]+ UTC\n", ran.out)
    assert ran.err.startswith(f"quorker: job {ran.out[:13]} is stored, but reading it back failed: {why}")
    assert ran.err.count("\n") == 1


def test_job_id_is_printed_when_its_result_cannot_be_read(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    stop_answers_after_a_write(monkeypatch)
    ran = quorker("job", "enqueue", "send", "7", "--delay", "1h", "--app", "shop:app", "--wait", "0.1")
    assert ran.code != EXIT_OK
    assert re.search(f"^quorker: job {JOB_ID.pattern} ", ran.err, re.MULTILINE)


def test_store_set_succeeds_even_if_reading_the_new_limits_back_fails(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    stop_answers_after_a_write(monkeypatch)
    ran = quorker("store", "set", "--max-lost", "10")
    assert (ran.code, ran.out) == (EXIT_OK, "")
    assert ran.err.startswith("quorker: the limits are changed, but reading it back failed: ")


def test_enqueue_with_wait_times_out_if_the_job_does_not_finish(quorker: Quorker) -> None:
    ran = quorker("job", "enqueue", "send", "9", "--delay", "1h", "--wait", "0.1")
    assert ran.code == EXIT_TIMEOUT
    assert "did not finish within 0.1 s" in ran.err


def test_enqueue_with_app_refuses_unknown_tasks_and_wrong_arguments(quorker: Quorker) -> None:
    ran = quorker("job", "enqueue", "send", "1", "2", "--app", "shop:app")
    assert ran.code == EXIT_USAGE
    assert ran.err.startswith(
        "quorker: send(user: int, *, subject: str = '') -> str cannot be called like this"
    )
    ran = quorker("job", "enqueue", "sent", "--app", "shop:app")
    assert ran.err == "quorker: shop:app has no task 'sent'. Did you mean 'send'?\n"


@pytest.mark.parametrize("command", ["show", "log"])
def test_unknown_job_is_exit_code_3(quorker: Quorker, command: str) -> None:
    ran = quorker("job", command, "0" * 13)
    assert ran.code == EXIT_CORRUPT
    assert ran.err.startswith("quorker: no job 0000000000000 in this cluster")


def test_job_log_is_shown_and_followed(quorker: Quorker) -> None:
    job_id = as_json(quorker("job", "enqueue", "talk", "3", "--app", "shop:app", "-o", "json"))["id"]
    followed = ok(quorker("job", "log", job_id, "--follow"))
    assert [line.split("  ")[1] for line in followed.splitlines()] == ["line 0", "line 1", "line 2"]
    assert ok(quorker("job", "log", job_id)) == followed
    shown = ok(quorker("job", "show", job_id))
    assert re.search(r"^progress +3 of 3 \(100%\): talking$", shown, re.MULTILINE), shown
    assert shown.endswith("line 2\n")
    found = as_json(quorker("job", "log", job_id, "-o", "json"))
    assert (found["progress"]["done"], found["dropped"]) == (3, 0)
    rows = [json.loads(line) for line in ok(quorker("job", "log", job_id, "-f", "-o", "jsonl")).splitlines()]
    assert [row["number"] for row in rows] == [1, 2, 3]


def test_dropped_log_lines_are_counted(quorker: Quorker) -> None:
    options = ("--app", "shop:app", "--wait", "30", "-o", "json")
    job_id = as_json(quorker("job", "enqueue", "talk", "203", *options))["id"]
    ran = quorker("job", "log", job_id)
    assert (ran.err, ran.out.count("\n")) == ("quorker: 3 older lines are gone\n", 200)


def test_worker_is_paused_and_resumed(quorker: Quorker) -> None:
    (server,) = until(lambda: as_json(quorker("workers", "ls", "-o", "json")), "the workers have reported")
    name = server["name"]
    assert f"{name}  paused" in ok(quorker("workers", "pause", name, "--reason", "why", "--author", "ann"))
    assert "by ann: why" in ok(quorker("workers", "ls"))
    assert "was paused already" in ok(quorker("workers", "pause", name))
    job_id = as_json(quorker("job", "enqueue", "talk", "0", "--app", "shop:app", "-o", "json"))["id"]
    assert as_json(quorker("job", "show", job_id, "-o", "json"))["state"] == "Enqueued"
    assert f"{name}  resumed" in ok(quorker("workers", "resume", name))
    assert ok(quorker("job", "log", job_id, "--follow")) == ""
    ran = quorker("workers", "pause", "nobody")
    assert (ran.code, ran.err) == (
        EXIT_CORRUPT,
        "quorker: no worker nobody in this cluster: `quorker workers ls` lists them\n",
    )


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("job", "ls", "--state", "lost"), "for --state: there is no state 'lost': use enqueued, "),
        (("job", "enqueue", "send", "--delay", "soon"), "'soon' is not a duration"),
        (("job", "enqueue", "send", "--kw", "subject"), "'subject' is not a keyword argument"),
        (("job", "enqueue", "two words"), "task name"),
        (("job", "enqueue", "send", "--queue", "Mail"), "queue='Mail'"),
        (("job", "enqueue"), "requires an argument"),
        (("job", "enqueue", "send", "--nonsense"), "--nonsense"),
        (("node", "shop:app", "--members", "7701"), "'7701' is not a member: write 1=127.0.0.1:7701"),
        (("node", "shop:app", "--members", "1=a:1,1=b:1"), "member 1 is given twice"),
        (("node", "shop:app", "--members", "2=127.0.0.1:1"), "node id 1 is not among the members"),
        (("node", "shop:app", "--rejoin"), "it needs at least 3, so that the others are a majority"),
        (("node", "shop:ap"), "has no 'ap'"),
        (("node", "no_such_module:app"), "no module 'no_such_module' here"),
        (("node", ".shop:app"), "'.shop' is not the full name of a module"),
        (("node", "shop"), "'shop' is not MODULE:ATTRIBUTE, for example shop:app"),
        (("node", "web/shop.py"), "'web/shop.py' is not MODULE:ATTRIBUTE, for example web.shop:app"),
        (("node", ":app"), "':app' is not MODULE:ATTRIBUTE, for example "),
        (("node", "shop:send"), "shop:send is a AsyncTask, not an App"),
        (
            ("node", "shop:app", "--log-level", "loud"),
            "for --log-level: there is no log level 'loud': use debug, ",
        ),
        (("node", "shop:app", "--listen", "0.0.0.0:0"), "secret"),
        (("node", "shop:app", "--secret-file", "none"), "cannot read the secret file"),
        (("status", "--tls-key", "x"), "TLS needs"),
        (("demo", "--jobs", "0"), "--jobs must be at least 1"),
        (("nonsense",), "nonsense"),
        (("node", "shop:app", "--listen", "here"), "listen address 'here' has no port"),
        (("node", "shop:app", "--listen", "127.0.0.1:70000"), "port '70000' is outside 0..65535"),
        (("node", "shop:app", "--listen", "300.0.0.1:1"), "'300.0.0.1' is not an IPv4 address"),
        (("node", "shop:app", "--members", "1=here"), "address of node 1 'here' has no port"),
        (("node", "shop:app", "--members", "1=a:1,,2=b:1"), "'' is not a member: write 1=127.0.0.1:7701"),
        (("node", "shop:app", "--members", "1=a:1,2=a:1"), "two members share one address"),
        (("node", "shop:app", "--id", "0"), "node id 0 is outside 1..4294967295"),
        (("node", "shop:app", "--id", "one"), "--id"),
        (("node", "shop:app", "--profile", "slow"), "fast"),
        (("node", "shop:app", "--workers", "-1"), "workers=-1"),
        (("node", "shop:app", "--queues", "Bad Queue"), "queues=('Bad Queue',)"),
        (("node", "shop:app", "--queues", "mail=3,default"), "--queues 'default': write mail,default"),
        (("node", "shop:app", "--workers", "mail=many"), "--workers 'mail=many': write 8, or mail=4"),
        (("node", "shop:app", "--workers", "mail=4", "--queues", "mail"), "names the queues already"),
        (("workers", "pause"), "name at least one worker: `quorker workers ls` lists them"),
        (("job", "log", ""), "job id=''"),
        (
            ("node", "shop:app", "--shutdown-timeout", "-1"),
            "shutdown_timeout is -1: give seconds",
        ),
        (("node", "shop:app", "--shutdown-timeout", "nan"), "shutdown_timeout is nan"),
        (("node", "shop:app", "--cluster", ""), "cluster name '' must have 1 to 64 characters"),
        (("node", "shop:app", "--cluster", "x" * 65), "must have 1 to 64 characters"),
        (("node", "shop:app", "--secret-file", "/dev/null"), "the secret has 0 bytes: use at least 16"),
        (("node", "shop:app", "--secret-file", "."), "cannot read the secret file"),
        (
            ("node", "shop:app", "--tls-key", "x", "--tls-certificate", "x", "--tls-authority", "x"),
            "x does not exist",
        ),
        (("node", "shop:app", "--data", "shop.py"), "shop.py is a file, or lies below one"),
        (("node", "shop:app", "--data", "shop.py/n1"), "shop.py is a file, or lies below one"),
        (("status", "--address", "here"), "address 'here' has no port"),
        (("status", "--address", "127.0.0.1:0"), "port '0' is outside 1..65535"),
        (("status", "--timeout", "-1"), "--timeout is -1.0: give 0.01 to 2592000 seconds"),
        (("status", "--timeout", "nan"), "--timeout is nan"),
        (("status", "--secret-file", "/dev/null"), "the secret file /dev/null is empty"),
        (("status", "-o", "xml"), "table"),
        (("job", "show", ""), "job id=''"),
        (("job", "ls", "--limit", "0"), "--limit is 0: give at least 1"),
        (("job", "enqueue", "send", "x" * 70_000), "the arguments are 70008 bytes, at most 65536"),
        (("job", "enqueue", "send", "1" * 30), "args[0]: the int has more than 64 bits; pass str(value)"),
        (("job", "enqueue", "send", "[" * 2000 + "]" * 2000), "nested more than 100 levels deep"),
        (("job", "enqueue", "send", "\udcff"), "args[0] is not UTF-8 at index 0"),
        (("job", "enqueue", "send", "--kw", "a=1", "--kw", "a=2"), "keyword argument 'a' is given twice"),
        (("job", "enqueue", "send", "--wait", "-1"), "--wait is -1.0"),
        (("job", "enqueue", "send", "--priority", "1000"), "from -100 to 100"),
        (
            ("job", "enqueue", "send", "--retries", "-1"),
            "--retries=-1: retries: must be a whole number from 0",
        ),
        (
            ("job", "enqueue", "send", "--at", "yesterday"),
            "for --at: 'yesterday' is not a time: write 2027-01-01T12:00:00+00:00, or use --delay 2h",
        ),
        (
            ("job", "enqueue", "send", "--at", "2027-01-02"),
            "for --at: '2027-01-02' has no time zone: for UTC write 2027-01-02T00:00:00+00:00",
        ),
        (("job", "enqueue", "send", "--unique", "x" * 600), "unique="),
        (("job", "enqueue", "send", "--tag", "x" * 100), "tags="),
    ],
)
def test_usage_errors_print_one_line_and_exit_with_2(
    quorker: Quorker, arguments: tuple[str, ...], said: str
) -> None:
    ran = quorker(*arguments)
    assert ran.code == EXIT_USAGE
    assert ran.err.startswith("quorker: ")
    assert said in ran.err
    assert ran.err.count("\n") == 1
    assert ran.out == ""


def test_damaged_configuration_file_is_named(quorker: Quorker, tmp_path: Path) -> None:
    (tmp_path / "quorker.toml").write_text("[client\n")
    ran = quorker("status")
    assert ran.code == EXIT_USAGE
    assert ran.err.startswith(f"quorker: cannot read the configuration file {tmp_path}/quorker.toml: ")


def test_task_that_no_worker_has_is_refused(quorker: Quorker) -> None:
    """With --unchecked it waits for a member with newer code."""
    (server,) = until(lambda: as_json(quorker("workers", "ls", "-o", "json")), "the workers have reported")
    assert server["tasks"] == ["hourly", "send", "talk", "thumbnails"]
    ran = quorker("job", "enqueue", "sent")
    assert (ran.code, ran.out) == (EXIT_USAGE, "")
    assert ran.err == (
        "quorker: no worker has task 'sent'. Did you mean 'send'? Use --unchecked to enqueue it anyway\n"
    )
    job_id = ok(quorker("job", "enqueue", "sent", "--unchecked"), unchecked("sent"))[:13]
    until(lambda: "Scheduled" in ok(quorker("job", "show", job_id)), "a server has put it off")
    until(lambda: "has the task 'sent'" in ok(quorker("status")), "the status names the task")
    assert as_json(quorker("status", "-o", "json"))["untaken_tasks"] == {"sent": 1}


def test_unreachable_cluster_is_exit_code_4(quorker: Quorker) -> None:
    ran = quorker("status", "--address", "127.0.0.1:1", "--timeout", "0.2")
    assert ran.code == EXIT_NO_QUORUM
    assert ran.err.startswith("quorker: no member answered within 0.2 s")


def test_command_fails_early_if_nothing_listens_at_the_address(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(options, "DESERTED_SECONDS", 0.1)
    nowhere = ("status", "--address", "127.0.0.1:1")
    why = "(127.0.0.1:1: connection refused): start one with `quorker dev MODULE:app` or `quorker node MODULE:app`"
    assert quorker(*nowhere).err == f"quorker: no member answered within 0.1 s {why}\n"
    assert quorker(*nowhere, "--timeout", "0.3").err == f"quorker: no member answered within 0.3 s {why}\n"


def test_command_refuses_a_cluster_with_a_different_name(quorker: Quorker) -> None:
    ran = quorker("status", "--cluster", "other", "--timeout", "2")
    assert ran.code == EXIT_REFUSED
    assert "the name in App(\"...\") or --cluster (here: cluster 'other')" in ran.err


def test_address_comes_from_the_configuration_file(
    quorker: Quorker, node: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("QUORKER_ADDRESS")
    (tmp_path / "quorker.toml").write_text(f'[client]\naddress = ["{node}"]\noutput = "json"\n')
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    assert as_json(quorker("status"))["member"]["node_id"] == 1


def test_help_names_the_variables_and_the_exit_codes(quorker: Quorker) -> None:
    of_node = ok(quorker("node", "--help"))
    assert (of_node.count("QUORKER_DATA]"), of_node.count("QUORKER_SECRET_FILE")) == (1, 1)
    assert "Exit codes: 0 ok, 1 refused" in ok(quorker("--help"))


def test_node_command_refuses_a_data_directory_that_another_process_uses(
    quorker: Quorker, node: str, tmp_path: Path
) -> None:
    command = [*COMMAND, "node", "shop:app", "--listen", "127.0.0.1:0", "--workers", "0", "--stop-at-eof"]
    first = subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert first.stdout is not None
    assert "is up" in first.stdout.readline()
    ran = quorker("node", "shop:app", "--listen", "127.0.0.1:0")
    assert ran.code == EXIT_USAGE
    assert f"is in use by process {first.pid}" in ran.err
    first.communicate(timeout=60)  # closes its standard input
    assert first.returncode == EXIT_OK


def test_command_line_without_its_extra_says_what_to_install(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "cyclopts", None)
    assert main(["status"]) == EXIT_USAGE
    assert capsys.readouterr().err == 'quorker: the command line needs an extra: pip install "quorker[cli]"\n'


def test_text_of_jobs_cannot_control_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    hostile = "\x1b[2K\x07\x9b1A\u202e\nstate  Succeeded"
    output.print_table(["NAME"], [[hostile]])
    output.print_fields({"name": hostile})
    output.print_result("table", {}, hostile)
    output.print_note(hostile)
    output.print_json({"name": hostile}, "jsonl")
    shown = capsys.readouterr()
    lines = (shown.out + shown.err).splitlines()
    assert len(lines) == 6
    assert all(line.isprintable() for line in lines)
    assert json.loads(shown.out.splitlines()[-1]) == {"name": hostile}
