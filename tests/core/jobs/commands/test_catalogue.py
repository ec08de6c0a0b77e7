"""Commands: fixed numbers, a wire form that decodes to the same command, and checked bounds."""

import math
from itertools import product
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands import catalogue as commands
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import (
    AcquireLock,
    AddToSet,
    AdvanceRecurring,
    CancelBatch,
    ClaimDigest,
    Command,
    CompleteJob,
    CreateJob,
    EnqueueBatch,
    EnqueueJobs,
    FailJob,
    JobGrant,
    JobInState,
    NewJob,
    OpenSession,
    PauseRecurring,
    RemoveRecurring,
    ReplaceSessions,
    RetentionByEnd,
    RetryPolicy,
    ScheduleStep,
    SetHolds,
    SetLimits,
    SetRangeInHash,
    SetRecurring,
    SetServerPaused,
    Subscribe,
    Transaction,
    TriggerRecurring,
    WriteJournal,
    decode,
    encode,
    grant_from_wire,
    grant_to_wire,
)
from quorker_core.jobs.commands.urgency import is_renewal
from quorker_core.jobs.commands.wire_form import to_wire

pytestmark = pytest.mark.slow

_codec: Any = msgpack

STORAGE_API = [
    "CreateJob",
    "SetJobParameter",
    "SetJobState",
    "AddJobState",
    "ExpireJob",
    "PersistJob",
    "AddToQueue",
    "FetchNext",
    "AckFetched",
    "RequeueFetched",
    "RenewFetched",
    "IncrementCounter",
    "AddToSet",
    "AddRangeToSet",
    "RemoveFromSet",
    "RemoveSet",
    "ExpireSet",
    "PersistSet",
    "InsertToList",
    "RemoveFromList",
    "TrimList",
    "ExpireList",
    "PersistList",
    "SetRangeInHash",
    "RemoveHash",
    "ExpireHash",
    "PersistHash",
    "AnnounceServer",
    "RemoveServer",
    "Heartbeat",
    "RemoveTimedOutServers",
    "TryLock",
    "Unlock",
    "Maintain",
]
COMPOUND = [
    "OpenSession",
    "CloseSession",
    "KeepAlive",
    "ExpireSessions",
    "Subscribe",
    "FetchJobs",
    "EnqueueJobs",
    "CompleteJob",
    "FailJob",
    "ReleaseJob",
    "DeleteJob",
    "RequeueJob",
    "RescheduleJob",
    "AcquireLock",
    "ReleaseLock",
    "ReleaseDue",
    "ExpireRecords",
    "Transaction",
    "SetQueuePaused",
    "SetLimits",
]
RECURRING = ["SetRecurring", "RemoveRecurring", "TriggerRecurring", "PauseRecurring", "AdvanceRecurring"]

SAMPLES: tuple[Command, ...] = (
    EnqueueJobs((NewJob("a"),)),
    EnqueueJobs(
        (
            NewJob("a.b:c-d_E", b"\x00", "low", -5, 10, RetryPolicy(3, (1, 2)), 5, 7, "k", 9, "#0", "any"),
            NewJob("a", headers=(("x", "y"),), tags=("t", "u"), retention_ms=1),
        )
    ),
    CompleteJob("0000000000001", 5, b"r"),
    commands.CompleteJobs((5, 6), (b"r", b"")),
    commands.PrefetchJobs(8, ("a", "b")),
    FailJob("job", 5, "ValueError", "m", "t", True),
    FailJob("job", 5, "ValueError", "m", "t", delay_ms=0),
    EnqueueJobs((NewJob("a", retry=RetryPolicy(jitter=True), retention_ms=RetentionByEnd(0, 0, 7)),)),
    SetLimits((None, 5)),
    AcquireLock("r"),
    AcquireLock("r", 5, True),
    Transaction((JobInState("j", ("", "Enqueued")), SetHolds("k", "v", False)), (AddToSet("k", "v", 1.5),)),
    SetRangeInHash("k", (("f", None), ("", "v"))),
    OpenSession("n", 1000),
    SetRecurring("r", NewJob("a"), "0 3 * * *", "Europe/Berlin", 0, "skip", 5),
    SetRecurring("r", NewJob("a"), every_ms=10),
    RemoveRecurring("r"),
    TriggerRecurring("r"),
    PauseRecurring("r", True, "why", "who"),
    AdvanceRecurring((ScheduleStep("r", 5, 7, (7, 8), 9), ScheduleStep("s", 6, 0, (), 0, "why"))),
    ReplaceSessions(),
    ClaimDigest(7, 1, b"x" * 16),
    EnqueueBatch("n", (NewJob("a"), NewJob("b", parent_id="#0")), (NewJob("c", on="any"),)),
    EnqueueBatch("n", ()),
    CancelBatch("0000000000001", 5),
    WriteJournal("0000000000001", 5, (3, 10, "x"), ("a", ""), 2),
    WriteJournal("0000000000001", 5, (0.5, None, "")),
    SetServerPaused("node-1", True, "why", "who"),
    Subscribe(("a", "b"), 5, (3, 1), (2, 4)),
    Subscribe(("a",), 5, tasks=("mail.send", "report")),
)


def test_command_numbers_do_not_change() -> None:
    assert [getattr(commands, name).OP for name in STORAGE_API] == list(range(1, 35))
    assert [getattr(commands, name).OP for name in COMPOUND] == list(range(64, 84))
    assert [getattr(commands, name).OP for name in RECURRING] == list(range(84, 89))
    assert commands.ReplaceSessions.OP == 96  # the numbers in between are reserved
    assert commands.ClaimDigest.OP == 97
    assert (commands.EnqueueBatch.OP, commands.CancelBatch.OP) == (89, 90)
    assert (commands.WriteJournal.OP, commands.SetServerPaused.OP) == (98, 99)
    assert (commands.SuspendSessions.OP, commands.EditJob.OP, commands.CompleteJobs.OP) == (100, 101, 102)
    assert (commands.EnqueueUnique.OP, commands.SetDatedRecurring.OP) == (103, 104)
    # level_N.txt lists the commands of later levels.
    assert {each.__name__ for each in commands.commands_at(4).values()} == {
        *STORAGE_API,
        *COMPOUND,
        *RECURRING,
        "ReplaceSessions",
        "SuspendSessions",
        "EditJob",
        "CompleteJobs",
        "ClaimDigest",
        "EnqueueBatch",
        "CancelBatch",
        "WriteJournal",
        "SetServerPaused",
    }


@pytest.mark.parametrize("command", SAMPLES, ids=lambda command: type(command).__name__)
def test_command_survives_encoding_and_decoding(command: Command) -> None:
    packed = _codec.packb(encode(command))
    assert decode(_codec.unpackb(packed)) == command
    assert decode(_codec.unpackb(packed, use_list=False)) == command
    assert _codec.packb(encode(decode(_codec.unpackb(packed)))) == packed


def test_trailing_fields_with_default_values_may_be_left_out_of_an_encoded_command() -> None:
    assert encode(EnqueueJobs((NewJob("a"),))) == [70, [["a"]]]
    assert decode([70, [["a", b"", "default", 0]]]) == EnqueueJobs((NewJob("a"),))
    assert encode(AcquireLock("r", 0, True)) == [77, "r", 0, True]


MALFORMED: list[Any] = [
    None, 5, "x", b"", [], {}, [None], ["1"], [True], [1.0], [0], [35], [63], [89], [95], [2**70], [[1]],
    [66, 1], [70], [70, []], [70, [["a"]] * 1001], [70, ["a"]], [70, [[]]], [70, [["a"] * 16]],
    [71, "j"], [71, "j", -1], [71, "j", 2**63], [71, "j", True], [71, "j", 1.0], [71, "j", 1, "text"],
    [71, "", 1], [71, "j" * 65, 1], [71, "a b", 1], [71, "é" * 13, 1],
    [81, [], [[34, 5]]], [81, [], [[70, [["a"]]]]], [81, [], [[81, [], []]]], [81, [[7, "k"]], []],
    [84, "r"], [84, "", ["a"]], [84, "r" * 201, ["a"]], [84, "a b", ["a"]], [84, "r", ["a"], "x" * 201],
    [84, "r", ["a"], "", "UTC", 9], [84, "r", ["a"], "", "UTC", 2**40 + 1], [84, "r", ["a"], "", "UTC", False],
    [84, "r", ["a"], "", "UTC", -10], [84, "r", ["a"], "", "", 10], [84, "r", ["a"], "", "../x", 10],
    [84, "r", ["a"], "", "Z" * 65, 10], [84, "r", ["a"], "", "UTC", 10, "twice"],
    [84, "r", ["a"], "", "UTC", 10, 1], [84, "r", ["a"], "", "UTC", 10, "all", -1],
    [84, "r", ["a", b"", "q", 0, 0, None, 5], "", "UTC", 10],
    [84, "r", ["a", b"", "q", 0, 0, None, 0, 0], "", "UTC", 10],
    [84, "r", ["a", b"", "q", 0, 0, None, 0, None, "", 0, "j"], "", "UTC", 10],
    [84, "r", ["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "any", [["h", "v"]] * 31], "", "UTC", 10],
    [84, "r", ["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "any", [["quorker-slot", "1"]]], "", "UTC", 10],
    [84, "r", ["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "any", [["quorker-recurring", ""]]], "", "UTC", 10],
    [85], [85, 5], [86, None], [87, "r"], [87, "r", 1], [87, "r", True, "x" * 1025], [87, "r", True, "", "x" * 201],
    [88], [88, []], [88, [[]]], [88, [["r", 1, 0, [], 5]] * 501], [88, [["r", 1, 0, [1.5], 5]]],
    [88, [["r", 1, 0, [0] * 1001, 5]]], [88, [["r", 1, -1, [], 5]]], [88, [["r", 1, 0, [], 2**52 + 1]]],
    [88, [["r", 1, 0, [], 0, "x" * 1025]]], [88, [["r", 1, 0, [], None]]], [88, [["r", True, 0, [], 5]]],
    [64, "n", 999], [64, "n", 24 * 3600 * 1000 + 1], [64, "", 1000], [64, "n", 1000, 1],
    [68, ["q"], 1, [], [], ["a b"]], [68, ["q"], 1, [], [], ["t"] * 501], [68, ["q"], 1, [], [], ["t" * 200] * 82],
    [68, ["q q"], 1], [68, ["q"], 1025], [68, ["q"] * 65, 1], [69, [], 1], [69, ["q"], 0], [69, ["q"], 1001],
    [13, "k", "v", math.nan], [13, "k", "v", "1"], [13, "", "v"], [13, "k", None], [13, "k", "\ud800"],
    [13, "k" * 513, "v"], [12, "k", 2**63], [12, "k", 1, -1], [12, "k", 1, 2**40 + 1],
    [24, "k", [["f"]]], [24, "k", [["f", 1]]], [24, "k", {"f": "v"}], [3, "j", "", "", []],
]  # fmt: skip


@pytest.mark.parametrize("wire", MALFORMED)
def test_malformed_and_oversized_commands_are_refused(wire: object) -> None:
    with pytest.raises(BadCommand) as caught:
        decode(wire)
    assert caught.value.reason


JOBS: list[Any] = [
    (["a" * 200], True),
    (["a" * 201], False),
    (["tasks.send-mail:v2_X"], True),
    (["a b"], False),
    (["a\n"], False),
    (["<script>"], False),
    (["a", b"x" * 1114112], True),
    (["a", b"x" * 1114113], False),
    (["a", b"", "q" * 200], True),
    (["a", b"", "q" * 201], False),
    (["a", b"", "Q.a@b:c"], True),
    (["a", b"", "q q"], False),
    (["a", b"", "q", 100], True),
    (["a", b"", "q", 101], False),
    (["a", b"", "q", 0, 2**40], True),
    (["a", b"", "q", 0, 2**40 + 1], False),
    (["a", b"", "q", 0, 0, [1001]], False),
    (["a", b"", "q", 0, 0, [1, [1] * 257]], False),
    (["a", b"", "q", 0, 0, [1, [], 0, 0, "explode"]], False),
    (["a", b"", "q", 0, 0, [1, [], 9, 0, "fail", 1]], False),
    (["a", b"", "q", 0, 0, None, 0, 2**52 + 1], False),
    (["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "never"], False),
    (["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "any", [["h", "v"]] * 33], False),
    (["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "any", [], ["t"] * 17], False),
]


@pytest.mark.parametrize(("job", "fits"), JOBS)
def test_job_with_a_value_out_of_bounds_is_refused(job: list[Any], fits: bool) -> None:
    wire = [70, [job]]
    if fits:
        assert encode(decode(wire)) == wire
        return
    with pytest.raises(BadCommand):
        decode(wire)


RETENTIONS: list[tuple[Any, bool]] = [
    (2**40, True), ([0, 0, 2**40], True), ([1], True),
    (2**40 + 1, False), ([0, 0, 2**40 + 1], False), ([1, 2, 3, 4], False), (-1, False), ([-1], False),
    (None, False), ([None], False), (True, False), ([True], False), ({}, False), ("1", False), ([[1]], False),
]  # fmt: skip


@pytest.mark.parametrize(("retention", "fits"), RETENTIONS)
def test_retention_out_of_bounds_is_refused(retention: Any, fits: bool) -> None:
    test_job_with_a_value_out_of_bounds_is_refused(
        ["a", b"", "default", 0, 0, None, 0, None, "", 0, "", "success", [], [], retention], fits
    )


def test_report_with_a_value_out_of_bounds_is_refused() -> None:
    decode([71, "j", 1, b"x" * bounds.WIDE_VALUE_MAX])
    decode([72, "j", 1, "t" * 200, "m" * 4096, "s" * 16384])
    for wire in (
        [71, "j", 1, b"x" * (bounds.WIDE_VALUE_MAX + 1)],
        [72, "j", 1, "t" * 201, "", ""],
        [72, "j", 1, "", "m" * 4097, ""],
        [72, "j", 1, "", "", "s" * 16385],
        [72, "j", 1, "", "", "", False, -1],
        [72, "j", 1, "", "", "", False, 2**40 + 1],
        [72, "j", 1, "", "", "", False, 1.5],
        [72, "j", 1, "", "", "", False, True],
        [72, "j", 1, "", "", "", False, 1, 1],
    ):
        with pytest.raises(BadCommand):
            decode(wire)


def test_set_score_of_minus_zero_becomes_zero() -> None:
    command = decode([13, "k", "v", -0.0])
    assert isinstance(command, AddToSet)
    assert math.copysign(1, command.score) == 1


def test_set_score_may_be_an_integer_or_infinite() -> None:
    for score in (5, -(2**53), math.inf, -math.inf):
        command = decode([13, "k", "v", score])
        assert isinstance(command, AddToSet)
        assert command.score == score
        assert type(command.score) is float


def test_create_job_command_accepts_a_job_id_from_the_caller() -> None:
    assert decode([1, "my-job_1", "t", b"", "q", [], 5]) == CreateJob("my-job_1", "t", b"", "q", (), 5)
    assert decode([1, "", "t", b"", "q", [], 5]) == CreateJob("", "t", b"", "q", (), 5)


def test_grant_survives_encoding_and_decoding() -> None:
    grant = JobGrant("0000000000001", 65537, "q", "t", b"a", 1, 5, 7, 2, (("h", "v"),))
    assert grant_from_wire(_codec.unpackb(_codec.packb(grant_to_wire(grant)))) == grant


scalars = (
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8) | st.binary(max_size=8)
)
values = st.recursive(
    scalars, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner), max_leaves=8
)


@given(st.integers(0, 100), st.lists(values, max_size=8))
def test_decoding_raises_no_exception_other_than_bad_command(op: int, fields: list[Any]) -> None:
    try:
        command = decode([op, *fields])
    except BadCommand:
        return
    assert decode(encode(command)) == command


JUST_LONG_ENOUGH = ["a" * bounds.TASK_CHARS_MAX, b"x" * bounds.ARGS_BYTES_MAX, "q" * bounds.QUEUE_CHARS_MAX]
TOO_LONG = ["a" * 201, b"x" * (bounds.ARGS_BYTES_MAX + 1), "q" * 65]
SHORT_FIELDS = st.sampled_from(
    [
        *JUST_LONG_ENOUGH,
        *TOO_LONG,
        "t",
        b"",
        "",
        "A b",
        "\ud800",
        "DEFAULT",
        1,
        None,
        [],
    ]
)


def decoded_jobs(*jobs: Any) -> Any:
    """Return the decoded jobs, or the reason for refusing them."""
    try:
        return commands.decode_at(3, [EnqueueJobs.OP, [*jobs]], commands.COMMANDS).jobs
    except BadCommand as error:
        return error.reason


@given(st.lists(SHORT_FIELDS, max_size=4) | SHORT_FIELDS | st.tuples(SHORT_FIELDS, SHORT_FIELDS))
def test_job_in_a_bulk_command_decodes_as_it_does_alone(job: Any) -> None:
    alone, other = decoded_jobs(job), NewJob("t")
    assert decoded_jobs(["t", b""], job, ["t", b""]) == (
        alone if type(alone) is str else (other, *alone, other)
    )


@pytest.mark.parametrize("options", [[True, 0, [1]], [1.0, 0, [1]], [1, False, [1]], [1, 0, [True]]])
def test_option_that_equals_a_valid_value_but_has_another_type_is_refused(options: list[Any]) -> None:
    good, bad = ["t", b"", "q", 1, 0, [1]], ["t", b"", "q", *options]
    assert "must be a whole number" in decoded_jobs(good, bad, good)


def test_command_takes_at_most_1000_jobs() -> None:
    assert len(decoded_jobs(*[["t", b""]] * 1000)) == 1000
    assert decoded_jobs(*[["t", b""]] * 1001) == "jobs: must have 1 to 1000 items"


@pytest.mark.parametrize(
    "fields",
    [
        [[], []],
        [[True], [b""]],
        [[7.0], [b""]],
        [[[7]], [b""]],
        [[7], ["text"]],
        [7, [b""]],
        [[7] * 1001, [b""] * 1001],
        [[7, 8], [bytes(64 * 1024), b"x"]],
    ],
)
def test_bulk_completion_with_values_out_of_bounds_is_refused(fields: list[Any]) -> None:
    with pytest.raises(BadCommand):
        commands.decode([commands.CompleteJobs.OP, *fields])


@pytest.mark.parametrize("kind", [commands.EnqueueJobs, commands.EnqueueUnique, commands.EnqueueFollowUps])
def test_encoding_of_a_job_does_not_depend_on_the_job_before_it(kind: type[commands.EnqueueJobs]) -> None:
    jobs = [NewJob(*job) for job, fits in JOBS if fits]
    jobs += [NewJob("t", b"a", priority=one) for one in (1, True, 1.0)]
    jobs += [NewJob("t", args, retry=commands.RetryPolicy(one)) for args in (b"", b"a") for one in (1, True)]
    for pair in product(jobs, repeat=2):
        assert msgpack.packb(encode(kind(pair))) == msgpack.packb(to_wire(kind(pair)))


def test_fast_encoding_of_completions_gives_the_same_wire_form() -> None:
    completed = commands.CompleteJobs((7, 8), (b"", b"x"))
    assert encode(completed) == to_wire(completed)


def test_options_that_jobs_share_are_encoded_once() -> None:
    job = NewJob("t", b"a", retry=commands.RetryPolicy(3))
    _, (first, second) = encode(commands.EnqueueJobs((job, job._replace(args=b"b"))))
    assert second == ["t", b"b", "default", 0, 0, [3]]
    assert first[-1] is second[-1]


@pytest.mark.parametrize("number", [70.0, True, "70", None, 71])
def test_enqueue_with_a_wrong_command_number_is_refused(number: object) -> None:
    with pytest.raises(BadCommand):
        commands.decode([number, [["t", b""]]])


def test_command_group_is_a_session_renewal_only_if_it_holds_just_a_keep_alive() -> None:
    def group(*sent):
        return encode_group(2**62, 2**40, [(2**40, encode(each)) for each in sent])

    assert is_renewal(group(commands.KeepAlive()))
    assert not is_renewal(group(commands.CloseSession()))
    assert not is_renewal(group(commands.KeepAlive(), CompleteJob("J1", 7)))


@pytest.mark.parametrize(
    ("command", "needed"),
    [
        (EnqueueJobs((commands.NewJob("t", args=bytes(300_000)),)), 4),
        (EnqueueJobs((commands.NewJob("t", start=commands.StartOptions(tenant="acme")),)), 5),
        (commands.AppendAudit("text"), 5),
    ],
)
def test_refusal_of_a_lower_level_tells_the_level_that_a_command_needs(command: Command, needed: int) -> None:
    for level in range(bounds.FIRST_LEVEL, needed):
        with pytest.raises(BadCommand) as refused:
            commands.decode_at(level, commands.encode(command), commands.commands_at(level))
        assert commands.level_needed(command, refused.value.reason) == needed
    assert commands.level_needed(command, "a handler has another objection") == 0


def test_command_that_no_level_accepts_needs_no_level() -> None:
    command = EnqueueJobs((commands.NewJob(""),))
    with pytest.raises(BadCommand) as refused:
        commands.decode(commands.encode(command))
    assert commands.level_needed(command, refused.value.reason) == 0
