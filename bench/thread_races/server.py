"""The program that with_quorker.py needs. It answers each request in a new thread."""

import socket
import sys
import threading
from contextlib import suppress

import races

objects = [getattr(races, sys.argv[1])() for _ in range(10)]


def answer(peer):
    with peer, suppress(OSError):
        for number in peer.recv(1):
            if number < 255:
                objects[number // 2].work(number % 2)
            peer.sendall(bytes([number < 255 or all(each.holds() for each in objects)]))


with socket.create_server(("0.0.0.0", 80)) as server:
    while True:
        threading.Thread(target=answer, args=[server.accept()[0]]).start()
