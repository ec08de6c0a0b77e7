"""Names the queries about the history, which a member answers instead of its job store."""

from __future__ import annotations

from typing import Final

STATUS_QUERY: Final = "history_status"
COPY_QUERY: Final = "history_copy"
FIND_QUERY: Final = "history_find"  # the records of some jobs, for a member that has a gap
AT_MEMBER_QUERY: Final = "history_at_member"  # another member's answer to a query of the store
OWN_ANSWER_QUERY: Final = "history_own_answer"  # a query of the store that is not passed on
GAPS_MAX: Final = 1000  # gaps that one message lists
