"""Workers share a `RedisLock` of portalocker.

By design, a holder loses that lock with its connection, and may notice it late. So two holders
count only if Redis still has the connections of both.
"""

import time
from contextlib import suppress

holders = set()


def work():
    import portalocker  # Only this simulation has it installed.
    import redis

    with (
        suppress(portalocker.AlreadyLocked, KeyboardInterrupt),  # The latter means that the lock is lost.
        redis.Redis("cache") as cache,
        portalocker.RedisLock("jobs", connection=cache, timeout=3) as lock,
    ):
        holders.add(lock.client_name)
        try:
            before = {*holders}
            connected = {each["name"] for each in cache.client_list()}
            assert len(before & connected & holders) < 2, "the lock has two holders"
            time.sleep(0.6)
        finally:
            holders.discard(lock.client_name)
