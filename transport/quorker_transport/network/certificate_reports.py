"""Keeps a member informed of when the certificates of its clients expire.

A connection stays open when the client's files are renewed, so the certificate of its handshake may
be long out of date. A member therefore warns of that certificate only if it was already about to
expire at the handshake. After that, it relies on the client, which reports its present certificate
when that changes or is about to expire. A report is a query.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.packing import Decoded
from quorker_transport.clock import wall_ms
from quorker_transport.network.certificates import Lifetime
from quorker_transport.network.tls import Tls
from quorker_transport.side_work import keep_running

QUERY: Final = "report_certificate"
REPORT_SECONDS: Final = 60.0
_LAST_WT: Final = 253_402_300_799_000  # No certificate is valid after the year 9999.


async def report_certificate(tls: Tls, query: Callable[[str, dict[str, Decoded]], Awaitable[object]]) -> None:
    """Report a client's certificate to its member, until cancelled."""
    await keep_running("reporting the certificate", partial(_report, tls, query))


async def _report(tls: Tls, query: Callable[[str, dict[str, Decoded]], Awaitable[object]]) -> None:
    reported = tls.lifetimes.get("own")
    while True:
        await trio.sleep(REPORT_SECONDS)
        lifetime = tls.lifetimes.get("own")
        if lifetime and (lifetime != reported or lifetime.is_ending(wall_ms())):
            with suppress(QuorkerError):
                await query(QUERY, {"begins_wt": lifetime.begins_wt, "ends_wt": lifetime.ends_wt})
                reported = lifetime


def reported_lifetime(report: Mapping[str, object]) -> Lifetime:
    """Return the lifetime in a report. Raises `InvalidInput`."""
    match report:
        case {"begins_wt": int(begins_wt), "ends_wt": int(ends_wt)} if 0 <= ends_wt <= _LAST_WT:
            return Lifetime(begins_wt, ends_wt)
        case _:
            raise InvalidInput(f"{QUERY}: give begins_wt and ends_wt, in milliseconds since 1970")
