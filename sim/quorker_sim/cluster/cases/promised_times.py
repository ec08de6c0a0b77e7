"""Holds each time that the page of guarantees promises and that an oracle checks (decision 165).

An oracle allows this time and no other, and a test compares it with the page. The product has its
own constants, because an oracle that imported them would not notice a change.
"""

from typing import Final

# D3
SEAL_SECONDS: Final = 1

# T3
LOCAL_SHARE: Final = 0.8  # of a lease

# T5
MAINTENANCE_MS: Final = 10
BURST_MS: Final = 25  # After a burst of messages, a member sleeps so long before it plans its timer.

# T6
LATE_SECONDS: Final = 2

# A1
SUCCESSION_TIMEOUTS: Final = 26.4  # election timeouts

# A4. Decision 145 derives these times from the product's timeouts.
SETTLE_SECONDS: Final = 10  # after any fault
SILENT_SETTLE_SECONDS: Final = 30  # after a silent connection
WAIT_SECONDS: Final = 2
FAST_SECONDS: Final = 0.05  # for a packet or a sync
NARROWEST: Final = 25_000  # bytes a second
NARROW_EXTRA_SECONDS: Final = 3
NARROW_FACTOR: Final = 1.25  # times what the link needs
