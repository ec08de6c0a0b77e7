"""Measures how late event loops are while the leader runs eight functions that only compute.

    python bench/loop_lateness.py [--seconds 30] [--folder DIR]

Exit code 1 means a new leader, or a delay of 100 ms or more. Measure on a quiet machine.
"""

import os
import tempfile
from pathlib import Path

import trio
from rounds import parser_of

from quorker_jepsen_like.busy_members import FUNCTIONS, keep_leader_busy

LATE_MS_GOAL = 100.0


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--seconds", type=float, default=30.0)
    arguments = parser.parse_args()
    load = os.getloadavg()[0]
    with tempfile.TemporaryDirectory(prefix="quorker-late-", dir=arguments.folder) as directory:
        busy = trio.run(keep_leader_busy, Path(directory), arguments.seconds)
    before, after = busy.terms
    print(
        f"{FUNCTIONS} functions for {arguments.seconds:g} s on node {busy.leader}, the leader; load before: {load:.1f}"
    )
    print(f"new terms: {after - before}")
    for node, late_ms in busy.late_ms.items():
        print(f"node {node}: at most {late_ms:.0f} ms late{' (leader)' if node == busy.leader else ''}")
    return int(after != before or max(busy.late_ms.values()) >= LATE_MS_GOAL)


if __name__ == "__main__":
    raise SystemExit(main())
