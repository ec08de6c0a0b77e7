"""Searches the bugs of examples/hotel, and writes their stories into simulate/tutorial-web.md.

Run `python docs/make_hotel_stories.py`, and then check the text beside each story. As arguments,
the script takes the simulations to search instead of both.
"""

import os
import re
import sys
from pathlib import Path

from quorker_sim.simulation.simulation import simulation_at

PAGE = Path(__file__).resolve().parent / "simulate/tutorial-web.md"
LEFT_OUT = re.compile(
    r"ms  \w+ +(->|<-|prints:|logs:|is leader|gets its clock|has a clock)|SAVEPOINT|To see all"
)


def write_story(name: str) -> None:
    command = re.search(rf"(\S+:{name}) --runs (\d+).*?```text\n(.*?)```", PAGE.read_text(), re.DOTALL)
    outline = simulation_at(command[1]).search().failure.shrink(int(command[2])).outline()
    print(outline)
    story = "".join(f"{line}\n" for line in outline.splitlines() if not LEFT_OUT.search(line))
    start = command.string[command.start() : command.start(3)]
    PAGE.write_text(PAGE.read_text().replace(command[0], f"{start}{story}```"))


if __name__ == "__main__":
    os.chdir(PAGE.parents[2] / "examples/hotel")
    for each in sys.argv[1:] or ("double_booking", "lost_job"):
        write_story(each)
