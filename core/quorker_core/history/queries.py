"""Names the queries about the history, which a member answers instead of its job store."""

from typing import Final

STATUS_QUERY: Final = "history_status"
COPY_QUERY: Final = "history_copy"
FIND_QUERY: Final = "history_find"  # the records of some jobs, for a member that has a gap
AT_MEMBER_QUERY: Final = "history_at_member"  # asks a named member to answer a store query
OWN_ANSWER_QUERY: Final = "history_own_answer"  # a store query that the receiver must not forward
FORGET_QUERY: Final = "history_forget_obstacle"  # why the gaps should not be given up yet, or ""
GAPS_MAX: Final = 1000  # gaps that one message lists
