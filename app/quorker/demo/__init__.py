"""`quorker demo` kills the leaders of a real cluster, then all members, and shows that no
acknowledged job is lost."""
