"""The broker and the result backend that Celery uses for `quorker://` URLs.

kombu opens a `Transport` (`transport.py`), which checks the project's settings (`options.py`) and
has channels (`channel.py`). A channel finds the queues of a message (`routing.py`) and stores one
job in each (`messages.py`). Events and remote control are broadcasts, which are not stored.
`redis_commands.py` answers applications that look into a queue as if it were a Redis list.

In a worker, `deliveries.py` follows each task from its message to its end, so that the job shows
the task's outcome and a cancelled job stops the task.

The result backend (`backend.py`) also works with another broker. `results.py` waits for results,
and `chords.py` counts the parts of a chord.
"""

from typing import Any, TypeAlias

Untyped: TypeAlias = Any
"""A module, object or value of Celery or kombu, which have no type annotations."""
Envelope: TypeAlias = dict[str, Untyped]
"""A message as kombu hands it to a transport, with its `body`, `headers` and `properties`."""
