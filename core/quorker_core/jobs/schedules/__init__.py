"""Creates jobs on a schedule. The leader finds the slots that are due (`plan`), and all members
check and fire them (`handlers`)."""
