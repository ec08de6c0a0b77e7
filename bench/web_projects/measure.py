"""Takes one measurement of first_story.py inside a project, and prints its CPU seconds.

measure.py setup MODULE:SIMULATION                 what a first run needs to prepare its database
measure.py calls PORT COUNT MODULE:FUNCTION ...    the client's part of calls to a real server
"""

import os
import socket
import sys
import time
from pkgutil import resolve_name

lazy from quorker_sim import Postgres


def setup(simulation):
    prepare, spent = Postgres.prepare, []

    def timed(*arguments, **named):
        began = sum(os.times()[:4])
        prepare(*arguments, **named)
        spent.append(sum(os.times()[:4]) - began)

    Postgres.prepare = timed
    resolve_name(simulation).run(0)
    return sum(spent)


def calls(port, count, function, *arguments):
    look_up, call = socket.getaddrinfo, resolve_name(function)
    socket.getaddrinfo = lambda _host, _port, *more: look_up("127.0.0.1", port, *more)
    began = time.process_time()
    for _ in range(int(count)):
        call(*arguments)
    return time.process_time() - began


if __name__ == "__main__":
    print({"setup": setup, "calls": calls}[sys.argv[1]](*sys.argv[2:]))
