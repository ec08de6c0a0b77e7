"""One of several processes that share a data directory.

It enqueues jobs until it reads a line that says stop, and exits at the end of its standard input.

It prints the id of each job that was acknowledged. `test_sharing_processes.py` starts it.
"""

import sys
import threading

from quorker import App

app = App("sharing")


@app.task
async def on_the_loop(number: int) -> int:
    return number


@app.task
def in_a_worker_process(number: int) -> int:
    return number


def main(directory: str) -> None:
    stopped = threading.Event()

    def listen() -> None:
        sys.stdin.readline()
        stopped.set()
        sys.stdin.read()

    told = threading.Thread(target=listen, daemon=True)
    told.start()
    with app.node(directory, workers=2):
        number = 0
        while not stopped.is_set():
            number += 1
            task = in_a_worker_process if number % 5 == 0 else on_the_loop
            print(task.enqueue(number).id, flush=True)
        told.join()


if __name__ == "__main__":
    main(sys.argv[1])
