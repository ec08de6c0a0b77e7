"""Places orders with one framework, and writes the outcome of each transaction to a ledger. After a
restart it goes on with the next order. The file `allowed` says how many orders there may be."""

import sys
import time
from importlib import import_module
from itertools import count

from jobs import FOLDER, write

framework = sys.argv[1]
shop = import_module(f"with_{framework}")
begun = (FOLDER / framework).read_text().count("begun")
if begun:
    write(framework, f"after-{begun}", "restarted")
else:
    shop.create_table()
for number in count(begun):
    while number >= int((FOLDER / "allowed").read_text()):
        time.sleep(0.02)
    order, commits = f"{framework}-{number:06}", number % 7 != 3
    write(framework, order, "begun")
    try:
        shop.place(order, commits)
    except ConnectionError:
        write(framework, order, "unknown")
        time.sleep(0.2)
    else:
        write(framework, order, "committed" if commits else "rolled-back")
        time.sleep(0.005)
