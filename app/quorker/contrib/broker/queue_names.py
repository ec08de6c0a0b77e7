"""Queue names of other task queues as quorker allows them."""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Final

from quorker_core.jobs.commands import bounds

_FORBIDDEN: Final = re.compile(r"[^a-z0-9]+")
_READABLE_CHARS: Final = 48
_DIGEST_CHARS: Final = 12


def stored_queue(name: str) -> str:
    """The name itself, or for `Shop Mail` a readable one with a digest, such as
    `shop-mail-3f0c9a2b71d4`."""
    if bounds.is_wide_queue(name):
        return name
    readable = _FORBIDDEN.sub("-", name.lower()).strip("-")[:_READABLE_CHARS]
    return f"{readable}-{sha256(name.encode()).hexdigest()[:_DIGEST_CHARS]}".lstrip("-")
