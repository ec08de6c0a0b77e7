"""Computes the delay before a retry from a job's `RetryPolicy`."""

from hashlib import blake2b
from typing import Final

from quorker_core.jobs.commands.bounds import DURATION_MAX
from quorker_core.jobs.commands.new_job import RetryPolicy

DEFAULT_POLICY: Final = RetryPolicy()
JITTER_STEPS: Final = 30
_DOUBLINGS_MAX: Final = 40  # 2**40 ms is the longest allowed duration


def retry_delay_ms(policy: RetryPolicy | None, job_id: str, failures: int) -> int | None:
    """Return the delay after the `failures`-th failure (from 1), or None if no attempt is left."""
    policy = policy or DEFAULT_POLICY
    if failures > policy.attempts:
        return None
    if policy.delays_ms:
        delay = policy.delays_ms[min(failures, len(policy.delays_ms)) - 1]
    elif policy.base_ms:
        delay = policy.base_ms << min(failures - 1, _DOUBLINGS_MAX)
        delay = min(delay, policy.cap_ms or DURATION_MAX, DURATION_MAX)
    else:
        return min(hangfire_delay_s(job_id, failures) * 1000, DURATION_MAX)
    return delay - _drawn(job_id, failures) % (delay // 2 + 1) if policy.jitter else delay


def hangfire_delay_s(job_id: str, failures: int) -> int:
    """Return Hangfire's retry delay after n failures: round((n-1)**4 + 15 + r*n) seconds, with r
    from 0 to 29. The first delay is 15 to 44 seconds, and the tenth is about 2 hours."""
    return (failures - 1) ** 4 + 15 + _drawn(job_id, failures) % JITTER_STEPS * failures


def _drawn(job_id: str, failures: int) -> int:
    """Return 64 pseudo-random bits that are the same on every member."""
    return int.from_bytes(blake2b(f"{job_id}:{failures}".encode(), digest_size=8).digest(), "big")
