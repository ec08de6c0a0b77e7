"""Asks the server of prices.py."""

import socket


def echo(number):
    with socket.create_connection(("prices", 7000), timeout=10) as server, server.makefile("rb") as lines:
        server.sendall(b"%d\n" % number)
        if not (line := lines.readline()).endswith(b"\n"):
            raise EOFError
        return int(line)
