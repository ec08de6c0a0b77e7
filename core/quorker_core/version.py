"""Names the version of the code that this process runs.

The package's metadata would name the version that is installed now, which may be newer. Reading it
also costs each process more than 1 MiB of memory.
"""

from typing import Final

VERSION: Final = "0.13.0"
NEWEST_LEVEL: Final = 10
"""The newest format level of this version, for clients that do not load the job store."""
