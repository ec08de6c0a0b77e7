"""The management commands of quorker."""
