"""Has the checks that look into the stand-ins of members and clients."""
