"""Groups jobs into batches, whose callbacks wait until all members have ended."""
