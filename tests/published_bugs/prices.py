"""A threaded server that shares a cache of cachetools, with a lock if its argument says so."""

import socket
import sys
import threading
from contextlib import suppress

from cachetools import TTLCache, cached


@cached(TTLCache(maxsize=4, ttl=0.1), lock=threading.Lock() if "--lock" in sys.argv else None)
def price_of(number):
    return number


def answer(peer):
    with peer, suppress(OSError), peer.makefile("rb") as lines:
        if (line := lines.readline()).endswith(b"\n"):
            peer.sendall(b"%d\n" % price_of(int(line)))


with socket.create_server(("0.0.0.0", 7000)) as listener:
    while True:
        threading.Thread(target=answer, args=[listener.accept()[0]], daemon=True).start()
