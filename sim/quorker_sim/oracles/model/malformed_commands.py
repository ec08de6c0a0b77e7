"""Lists commands that no real client sends, and how members must answer them.

They are listed, not computed, so the list shares no rule with the store. `MALFORMED` commands are
refused as `bad_command`. `EXTREME` ones are valid, with numbers at their bounds that must not
overflow 64 bits.
"""

from typing import Final

from quorker_core.jobs.commands import catalogue as c

DURATION_MAX: Final = 2**40  # ms
TOP: Final = 2**63 - 1
UNKNOWN_OP: Final = 250

MALFORMED: Final[tuple[list[object], ...]] = (
    [UNKNOWN_OP],
    [UNKNOWN_OP, "of a later version", 1],
    [2**64 - 1],
    [c.KeepAlive.OP, 1],  # too many fields
    [c.CompleteJob.OP, "job"],  # too few fields
    [c.EnqueueJobs.OP, []],
    [c.EnqueueJobs.OP, [["task", 5]]],
    [c.FetchJobs.OP, ["default"], TOP],
    [c.Subscribe.OP, ["default"], 2**64 - 1],
    [c.Subscribe.OP, ["default"], -TOP],
    [c.AcquireLock.OP, "resource 0", TOP, True],
    [c.AcquireLock.OP, "resource 0", -1],
    [c.ReleaseLock.OP, "resource 0", "a token"],
    [c.RescheduleJob.OP, "job", TOP],
    [c.IncrementCounter.OP, "one", 2**63],
    [c.ExpireSet.OP, "one", DURATION_MAX + 1],
    [c.RemoveTimedOutServers.OP, TOP],
    [c.TryLock.OP, "owned", "one", TOP],
    [c.Transaction.OP, [], [[UNKNOWN_OP]]],
    [c.Transaction.OP, [[UNKNOWN_OP]], []],
)
"""Lists malformed commands in their wire format. The store must refuse each without any effect."""

EXTREME: Final[tuple[c.Command, ...]] = (
    c.IncrementCounter("edge", TOP),
    c.IncrementCounter("edge", TOP, DURATION_MAX),
    c.IncrementCounter("low edge", -TOP),
    c.AddToSet("edge", "a", float("-inf")),
    c.ExpireSet("edge", DURATION_MAX),
    c.TrimList("edge", -TOP, TOP),
    c.AcquireLock("edge", DURATION_MAX),
    c.TryLock("far edge", "one", DURATION_MAX),
    c.CreateJob("", "task", b"contract", "contract", (), DURATION_MAX),
    c.AnnounceServer("edge", 1, ("default",)),
    c.RemoveTimedOutServers(DURATION_MAX),
    c.RenewFetched(2**62),
)
