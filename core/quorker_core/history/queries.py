"""Names the queries that a member answers from its history alone."""

from __future__ import annotations

from typing import Final

STATUS_QUERY: Final = "history_status"
RECORD_QUERY: Final = "history_record"
COPY_QUERY: Final = "history_copy"
OWN_QUERY: Final = "history_own_job"  # a job's record, for a member that has a gap
GAPS_MAX: Final = 1000  # in one message
