"""Names the hashes that a restore changes. Clients import this without the code of a member."""

from typing import Final

RESTORE_KEY: Final = "quorker:restore"  # has the fields of `RestoreMark`
LARGE_VALUES_KEY: Final = "quorker:large-values"  # names this cluster's directory for large values
