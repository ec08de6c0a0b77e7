"""The releases and this build apply the same logs to the same states, entry by entry.

A released format level never changes, so each release is an oracle for all the levels that it has.
Any different reply, notice or snapshot would split a cluster during an upgrade.

The *drawn* logs come from the store's fuzzer, for the seeds in `corpus.txt`. This shows one:

    quorker sim replay --profile store --seed SEED --trace

`QUORKER_SEEDS=1000` adds that many other seeds.

The *edge* logs hold broken batches, and for each command the values on both sides of every bound.
Bounds are found by asking the decoder where its answer changes, so a new command or bound needs no
test of its own.
"""

import os
import shutil
import subprocess
import sys
from dataclasses import MISSING, fields, is_dataclass
from functools import cache, partial
from itertools import pairwise
from pathlib import Path
from types import NoneType
from typing import Annotated, Literal, Union, get_args, get_origin, get_type_hints
from unittest.mock import patch

import msgpack
import pytest

import quorker_core
from quorker_core.jobs.commands import basic, bounds, job_log
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.bounds import FIRST_LEVEL, INSTANT_MAX, INT64_MAX, SEQUENCE_MAX, BadCommand
from quorker_core.jobs.commands.catalogue import (
    COMMANDS,
    CompleteJobs,
    ConfigureHistory,
    CreateJob,
    EnqueueJobs,
    KeepAlive,
    NewJob,
    OpenSession,
    SetLimits,
    Subscribe,
    Transaction,
    TryLock,
    Unlock,
    decode,
    encode,
)
from quorker_core.jobs.kernel.state import ORDINALS_FOR_COMMANDS
from quorker_core.jobs.kernel.store import WINDOW
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules import commands as recurring
from quorker_core.jobs.store import JobStore
from quorker_jepsen_like.released import python_with
from quorker_sim.workloads.store_alone.traffic import Raise
from tests.e2e.upgrades.corpus import RELEASED, WHEELS, listed_seeds, released_log, up_to
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

APPLY_LOG = Path(__file__).with_name("apply_log.py")
MORE_SEEDS = int(os.environ.get("QUORKER_SEEDS", "0"))  # for a longer search

# Values around bounds ---------------------------------------------------------------------------

MODULES = (bounds, basic, job_log, recurring)
TABLE = {value for each in MODULES for value in vars(each).values() if type(value) is int and value > 0}
POINTS = sorted({*range(65), *(2**n for n in range(64)), 2**64 - 1, *TABLE})
NUMBERS = [*(-each for each in reversed(POINTS[1:-1])), *POINTS]
LENGTHS = [each for each in POINTS if each <= 2 * bounds.VALUE_CHARS_MAX]
COUNTS = [each for each in POINTS if each <= 2 * bounds.VALUES_PER_COMMAND_MAX]
EXAMPLES = {int: 1000, str: "0" * 13, bytes: b"0", float: 0.5, bool: True}
"""Each example is a value that every required field of its type accepts."""
STRANGE = (None, True, -1, 0.5, float("nan"), float("inf"), "", "ä b", b"", [], [[]], {})


def answer(wire):
    """Return why this version refuses a command, or "" if it accepts it."""
    try:
        command = decode(wire)
        if type(command) is SetLimits:
            StoreLimits.from_values(command.values)
    except (BadCommand, ValueError) as error:
        return str(error)
    return ""


def around(points, command):
    """The commands on both sides of each point at which the answer changes."""
    answers = [answer(command(each)) for each in points]
    for (low, before), (high, after) in pairwise(zip(points, answers, strict=True)):
        if before == after:
            continue
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (middle, high) if answer(command(middle)) == before else (low, middle)
        yield from (command(low), command(high))


def types(kind):
    """The types that a field may have, without its check."""
    if get_origin(kind) is Annotated:
        return types(get_args(kind)[0])
    if get_origin(kind) is Union:
        return [found for each in get_args(kind) for found in types(each)]
    if kind in (*EXAMPLES, NoneType) or get_origin(kind) or is_dataclass(kind) or hasattr(kind, "_fields"):
        return [kind]
    return [each for each in COMMANDS.values() if issubclass(each, kind)]


def parts(record):
    """The type of each field, and its default in wire form."""
    known = get_type_hints(record, include_extras=True)
    if is_dataclass(record):
        defaults = {each.name: each.default for each in fields(record)}
    else:
        defaults = {name: record._field_defaults.get(name, MISSING) for name in record._fields}
    return [(known[name], [] if default == () else default) for name, default in defaults.items()]


def number(record):
    found = getattr(record, "OP", None) or getattr(record, "KIND", None)
    return [found] if found else []


def example(kind):
    """The shortest value of this type in wire form."""
    kind = types(kind)[0]
    if kind in EXAMPLES:
        return EXAMPLES[kind]
    if get_origin(kind) is Literal:
        return get_args(kind)[0]
    if get_origin(kind) is tuple:
        return [example(each) for each in get_args(kind) if each is not ...]
    return [*number(kind), *[example(each) for each, default in parts(kind) if default is MISSING]]


def cases(kind, command):
    """Commands with values of this type at and beyond its bounds. `command` inserts a value."""
    for each in types(kind):
        if get_origin(each) is Literal:
            yield from map(command, get_args(each))
        elif get_origin(each) is tuple:
            yield from array_cases(get_args(each), command)
        elif each in (int, float):
            yield from around(NUMBERS, command)
        elif each in (str, bytes):
            yield from around(LENGTHS, lambda length, one=EXAMPLES[each][:1]: command(one * length))
        elif hasattr(each, "OP"):  # a call inside a transaction, which has test cases of its own
            yield command(example(each))
        elif each not in (bool, NoneType):
            yield from record_cases(each, command)
    yield from map(command, STRANGE)


def array_cases(items, command):
    if items[-1] is ...:
        yield from cases(items[0], lambda value: command([value]))
        long = ["0" * 64] if items[0] is str else []  # some arrays also limit the total length of their items
        for one in (*long, example(items[0])):
            yield from around(COUNTS, lambda count, one=one: command([one] * count))
        return
    whole = [example(each) for each in items]
    for at, kind in enumerate(items):
        yield from cases(kind, lambda value, at=at: command([*whole[:at], value, *whole[at + 1 :]]))
    yield command([*whole, None])


def record_cases(record, command):
    """Yield cases that vary one field at a time. The fields before it have their defaults."""
    known = parts(record)
    whole = [example(kind) if default is MISSING else default for kind, default in known]
    required = sum(default is MISSING for _, default in known)
    for at, (kind, _) in enumerate(known):
        after = whole[at + 1 : required]
        yield from cases(
            kind, lambda value, at=at, after=after: command([*number(record), *whole[:at], value, *after])
        )
    yield command([*number(record), *whole, None])
    yield command([*number(record), *whole[: required - 1]])


def limit_cases():
    for at in range(len(fields(StoreLimits)) + 1):
        yield from around(NUMBERS, lambda value, at=at: [SetLimits.OP, [*[None] * at, value]])


# Logs -------------------------------------------------------------------------------------------

pack = partial(msgpack.packb, unicode_errors="surrogatepass")
STEP_MS = 1000
COMMANDS_PER_ENTRY = 8
ZEROS = EXAMPLES[str]
SCENE = (OpenSession(ZEROS, 24 * 3600 * STEP_MS), CreateJob(ZEROS, ZEROS, b"", ZEROS, (), 2**40))
FINE = [0, [KeepAlive.OP]]
WRONG = (None, True, -1, 0.5, "", "\ud800", b"", b"\xc1", [], {}, [[]], {1: 2}, msgpack.ExtType(1, b""))
TOO_LARGE = tuple(each + more for each in (INSTANT_MAX, SEQUENCE_MAX, INT64_MAX) for more in (0, 1))


def log_of(commands):
    """Return a log with each command inside a session and outside of one. A job with the examples'
    id exists."""
    entries = [encode_entry(STEP_MS, STEP_MS, [encode_group(0, 0, list(enumerate(map(encode, SCENE))))])]
    session = JobStore().apply(1, entries[0]).replies[0][2][1]
    for first in range(0, len(commands), COMMANDS_PER_ENTRY):
        numbered = list(enumerate(commands[first : first + COMMANDS_PER_ENTRY], first))
        groups = [encode_group(who, first, numbered) for who in (session, 0)]
        entries.append(encode_entry((2 + first) * STEP_MS, (2 + first) * STEP_MS, groups))
    beyond = [[len(commands) + more, FINE[1]] for more in (0, WINDOW - 1, WINDOW, 0)]
    return [*entries, encode_entry(0, 0, [encode_group(session, len(commands), beyond)])]


def spoiled(good):
    """Return the command with one wrong, missing or extra field."""
    for at in range(len(good)):
        yield from ([*good[:at], wrong, *good[at + 1 :]] for wrong in (*WRONG, *TOO_LARGE))
    yield from ([*good, None], good[:-1], [], None, {})


def broken_entries():
    group = pack([0, 0, [FINE]])
    whole = pack([STEP_MS, STEP_MS, [group]])
    yield from (b"", b"\xc1", whole[:-1], whole + b"\0", b"\x91" * 2000, pack([STEP_MS, STEP_MS, []]))
    yield from (pack([STEP_MS, STEP_MS, [group, pack(each), group]]) for each in spoiled([0, 0, [FINE]]))
    yield from (pack([STEP_MS, STEP_MS, [pack([0, 0, [FINE, each, FINE]])]]) for each in spoiled(FINE))
    yield from map(pack, spoiled([STEP_MS, STEP_MS, [group]]))


def full_entry():
    """Return an entry that acquires more locks than it has tokens for."""
    command = encode(Transaction((), (TryLock("a", "b", 0), Unlock("a", "b")) * 500))
    numbered = [(seq, command) for seq in range(ORDINALS_FOR_COMMANDS // 500 + 2)]
    return encode_entry(0, 0, [encode_group(0, 0, numbered)])


@cache
def edge_entries():
    bounded = {each.__name__: list(record_cases(each, lambda command: command)) for each in COMMANDS.values()}
    bounded["limits"] = list(limit_cases())
    bounded["unknown commands"] = [[number] for number in range(300)]
    entries = {name: log_of(commands) for name, commands in bounded.items()}
    return entries | {"broken batches": list(broken_entries()), "full entry": [full_entry()]}


@cache
def drawn_logs():
    seeds = *listed_seeds(), *range(10**6, 10**6 + MORE_SEEDS)
    return {f"seed {seed}": released_log(seed) for seed in seeds}


def shared_with(level, logs):
    """Return the parts of the logs that a release with this newest format level can apply."""
    return {
        name: (first, has_history, up_to(level, entries))
        for name, (first, has_history, entries) in logs.items()
        if first <= level
    }


# Builds -----------------------------------------------------------------------------------------


def applied(logs, python=sys.executable, path=""):
    """Return the outcome of each entry of each log in the version that this Python has
    installed."""
    environment = {**os.environ, "PYTHONPATH": str(path)}
    done = subprocess.run(
        [python, APPLY_LOG], input=pack(logs), stdout=subprocess.PIPE, env=environment, check=True
    )
    return msgpack.unpackb(done.stdout, unicode_errors="surrogatepass")


def differences(old, new):
    """Yield the first difference in each log. A log of `old` may end earlier, with a snapshot that
    `new` has not taken."""
    for name, outcomes in old.items():
        for index, (before, after) in enumerate(zip(outcomes, new[name], strict=False), start=1):
            parts = [
                pair for pair in zip(before, after, strict=True) if pair[0] != pair[1] and None not in pair
            ]
            if parts:
                yield f"{name}, entry {index}: was {parts[0][0]!r:.2000}, is {parts[0][1]!r:.2000}"
                break


def newest_level_of(version):
    number = [*map(int, version.split("."))]
    return max(level for since, level in RELEASED.items() if [*map(int, since.split("."))] <= number)


@pytest.mark.essential
def test_every_release_gives_the_same_outcome_for_every_drawn_entry():
    new = applied(drawn_logs())
    for version, wheel in sorted(WHEELS.items(), key=lambda each: [-int(n) for n in each[0].split(".")]):
        logs = shared_with(newest_level_of(version), drawn_logs())
        assert list(differences(applied(logs, python_with(wheel)), new)) == [], version


def busy_log(level):
    """Return a log that is long enough for a store to spare, pack and move jobs. Drawn logs are too
    short for that."""
    lone = LoneStore(careful=False, level=level)
    with patch.object(lone, "apply", wraps=lone.apply) as applying:
        lone.do(ConfigureHistory(memory_jobs=700))
        lone.enqueue(*[NewJob("parked", b"%d" % number, "parked") for number in range(300)])
        worker = lone.worker(slots=200)
        for turn in range(10):
            lone.advance(2000 if turn == 8 else 10)
            tokens = tuple(grant.token for grant in lone.take_grants())
            if tokens:
                lone.do(CompleteJobs(tokens, (b"done",) * len(tokens)), worker)
            lone.enqueue(*[NewJob("send", b"%d" % number, timeout_ms=60_000) for number in range(260)])
    assert lone.store.history.last
    return [call.args[0] for call in applying.call_args_list]


def test_last_release_gives_the_same_outcome_in_a_busy_store():
    version = max(RELEASED, key=RELEASED.get)
    logs = {"busy": (RELEASED[version], True, busy_log(RELEASED[version]))}
    assert list(differences(applied(logs, python_with(WHEELS[version])), applied(logs))) == []


def test_drawn_logs_begin_at_every_released_level_and_raise_the_store_to_each():
    logs = drawn_logs().values()
    assert {level for level, _, _ in logs} == {*RELEASED.values()}
    raised_to = {entry.level for _, _, entries in logs for entry in entries if isinstance(entry, Raise)}
    assert raised_to == {*RELEASED.values()} - {FIRST_LEVEL}


@pytest.mark.parametrize("version", RELEASED)
def test_release_that_added_a_level_gives_the_same_outcome_at_every_bound(version):
    logs = {name: (RELEASED[version], True, entries) for name, entries in edge_entries().items()}
    assert list(differences(applied(logs, python_with(WHEELS[version])), applied(logs))) == []


CHANGES = {
    "bound": ("QUEUE_CHARS_MAX: Final = 64", "QUEUE_CHARS_MAX: Final = 128"),
    "refusal": ("there is no job", "there was no job"),
    "order": ("reversed(list(session.leases))", "list(session.leases)"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_comparison_with_the_released_code_detects_a_deliberate_change_of_behavior(change, tmp_path):
    """The change affects only the outcome of jobs."""
    shutil.copytree(Path(quorker_core.__file__).parent, tmp_path / "quorker_core")
    was, changed = CHANGES[change]
    sources = [path for path in tmp_path.rglob("*.py") if was in path.read_text()]
    assert sources
    for path in sources:
        path.write_text(path.read_text().replace(was, changed))
    edges = {"EnqueueJobs": (FIRST_LEVEL, True, edge_entries()["EnqueueJobs"])}
    # The log ends its session while two jobs run, which few drawn logs of the first level do.
    running = map(encode, (EnqueueJobs((NewJob("a"), NewJob("b"))), Subscribe(("default",), 2)))
    own = {"bound": edges, "order": {"two leases": (FIRST_LEVEL, True, log_of([*running]))}}
    few = own.get(change) or shared_with(FIRST_LEVEL, drawn_logs())
    assert any(differences(applied(few, python_with(WHEELS["0.1.0"])), applied(few, path=tmp_path)))
