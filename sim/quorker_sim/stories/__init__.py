"""Records the events of a run with their causes, and shows them as text or as a space-time
diagram."""
