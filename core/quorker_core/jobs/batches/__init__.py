"""Groups jobs into batches, whose callbacks wait until all jobs of the batch have ended."""
