"""Plants bugs that make work on a narrow link endless, for `trials/narrow_links.py` to find."""

from typing import Final

from quorker_core.wire.grant_flow import NoticeReceiver, NoticeSender
from quorker_sim.verification.mutants.mutant import Argument, Original, always, around, bug, instead
from quorker_sim.verification.mutants.on_stack import CLIENT
from quorker_sim.workloads.trials import narrow_links as trials

ENDLESS: Final = ("a narrow link only delays [A4]", "leases last [T2]")
WHOLE_BYTES: Final = 1 << 30


def _take_whole(take_part: Original, sender: NoticeSender, _part_bytes: int) -> object:
    return take_part(sender, WHOLE_BYTES)


async def _write_whole_chunk(write: Argument, pipe: object, data: bytes) -> int:
    """Report no partial write, so that the timeout of one write covers the whole chunk."""
    written = 0
    while written < len(data):
        written += await write(pipe, data[written:])
    return written


# fmt: off
NARROW_LINKS: Final = (
    bug("real-renewal-waits-behind-all-grants", "A member writes all grants at once, so a worker on a narrow link loses its lease.",
        instead(NoticeSender, "on_received", always(None)),
        oracles=ENDLESS, budget=5, case=trials.jobs_on_a_narrow_link, known="quorker 0.11.0"),
    bug("real-renewal-waits-behind-a-huge-grant", "A grant is sent in one piece, even if that takes longer than the lease.",
        around(NoticeSender, "_take_part", _take_whole),
        oracles=ENDLESS, budget=5, case=trials.huge_job_on_a_narrow_link, known="quorker 0.11.0"),
    bug("real-grants-are-not-confirmed", "A worker holds jobs that it never receives, because their member waits for a confirmation.",
        instead(NoticeReceiver, "take_confirmation", always(None)), oracles=ENDLESS, budget=5, case=trials.jobs_on_a_narrow_link),
    bug("real-client-leaves-a-slow-transfer", "A client with several addresses closes a connection that still moves data.",
        instead(CLIENT, "_on_transferring", always(None)),
        oracles=ENDLESS, budget=5, case=trials.upload_on_a_narrow_link, known="quorker 0.11.0"),
    bug("real-member-drops-a-slow-connection", "A member closes a connection that takes less than a whole chunk in ten seconds.",
        around("quorker_sim.stack_engine.tcp.Socket", "write", _write_whole_chunk),
        oracles=ENDLESS, budget=5, case=trials.follower_on_a_narrow_link, known="quorker 0.11.0"),
)
# fmt: on
