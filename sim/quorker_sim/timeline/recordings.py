"""Turns uploaded recordings into a timeline (a `Picture`), in a separate process.

Parsing and replaying a recording can take a lot of time and memory, which must not slow down a
member that serves the dashboard. Only the picture comes back, and its size is bounded.
"""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Final

import trio
from msgspec import msgpack

from quorker_core.errors import CorruptionError, InvalidInput
from quorker_core.wire.recording import read_recording
from quorker_core.wire.recording_magic import MAGIC
from quorker_sim.cluster.stories.recordings.story import merged, tell
from quorker_sim.stories.diagram import NoStory, read_story
from quorker_sim.stories.story import Story
from quorker_sim.timeline.picture import Picture, picture_of

BYTES_MAX: Final = 32 << 20
REPLAY_SECONDS: Final = 60.0
REFUSED: Final = 3


async def picture_in(files: Mapping[str, bytes]) -> Picture:
    """Return the drawable timeline of the uploaded files, which hold either one simulated run or
    the recordings of one cluster's members.

    Raises `InvalidInput`.
    """
    if not files:
        raise InvalidInput("no file was given: choose a recording")
    names = ", ".join(files)
    if len(files) > 1 and not all(data.startswith(MAGIC) for data in files.values()):
        raise InvalidInput(f"cannot join {names}: give one simulated run, or recordings of members")
    with trio.move_on_after(REPLAY_SECONDS):  # The timeout also ends the replaying process.
        child = await trio.run_process(
            [sys.executable, "-P", "-m", __name__],
            stdin=msgpack.encode(list(files.values())),
            capture_stdout=True,
            stderr=subprocess.DEVNULL,
            check=False,
        )
        if child.returncode == 0:
            return msgpack.decode(child.stdout, type=Picture)
        why = child.stdout.decode() if child.returncode == REFUSED else "it cannot be replayed"
        raise InvalidInput(f"cannot read {names}: {why}")
    raise InvalidInput(
        f"{names} takes more than {REPLAY_SECONDS:.0f} s: use `quorker sim replay-recording --to FILE`"
    )


def _story_in(files: Sequence[bytes]) -> Story:
    if not files[0].startswith(MAGIC):
        return read_story(files[0])
    return merged([tell(read_recording(data, "it")) for data in files])


def main() -> int:
    """Read recordings from standard input, and write their timeline or an error message to standard
    output."""
    try:
        story = _story_in(msgpack.decode(sys.stdin.buffer.read(), type=list[bytes]))
    except (CorruptionError, NoStory) as error:
        print(f"{error}: give what `quorker sim html` or `quorker node --record` wrote", end="")
        return REFUSED
    from_ns, to_ns = (story.events[0].at_ns, story.events[-1].at_ns) if story.events else (0, 1)
    sys.stdout.buffer.write(msgpack.encode(picture_of(story, from_ns, to_ns)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
