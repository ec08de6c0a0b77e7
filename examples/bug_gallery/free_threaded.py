"""The server of threaded.py on a Python without the GIL, where threads switch at every line."""

from threaded import SeatsInMemory, Server, TakesNoLock, simulate

correct = simulate(Server, SeatsInMemory, free_threaded=True)
race_on_variable = simulate(TakesNoLock, SeatsInMemory, free_threaded=True)
