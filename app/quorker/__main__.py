"""Makes `python -m quorker` the same as the `quorker` command."""

import sys

from quorker.cli import main

if __name__ == "__main__":
    sys.exit(main())
