"""An address reserved for a member is not given to another process."""

import subprocess
import sys

from quorker.members.loopback_addresses import free_addresses

AT_THE_SAME_PLACE = """
import sys
from itertools import count
from quorker.members import loopback_addresses

loopback_addresses._next_ports = count(int(sys.argv[1]))
print(*loopback_addresses.free_addresses(3))
"""


def test_reserved_port_is_not_given_to_another_process() -> None:
    mine = free_addresses(3)
    first = mine[0].rpartition(":")[2]
    command = [sys.executable, "-c", AT_THE_SAME_PLACE, first]
    theirs = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert len(theirs) == 3
    assert not set(mine) & set(theirs)
