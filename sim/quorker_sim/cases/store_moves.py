"""Expands a seed into the moves of a run in which the job store runs alone (`quorker_sim.store`).

Each seed turns on some features of the store, and some of their commands (swarm testing). Each name
draws its moves from its own stream, so a new command adds moves and changes no others.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, get_type_hints

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_sim.cases.case import DRAW_MAX, Case, Move, StoreKnobs
from quorker_sim.cases.expansion_settings import small_sizes
from quorker_sim.world.randomness import MILLION, Stream

COMMANDS: Final = {kind.__name__: kind for _, kind in sorted(c.COMMANDS.items())}
OTHER_MOVES: Final = {"wait": 24, "deadline": 16, "read": 1, "repeat": 3, "set-clock": 1, "raise-level": 1}
"""Maps the moves that are not commands to their weights."""
NEVER_OFF: Final = ("EnqueueJobs", "CompleteJob", "FailJob", "wait", "deadline", "read", "raise-level")
WEIGHTS: Final = {"EnqueueJobs": 16, "WriteStep": 40, "EndRun": 16, "SignalJob": 6, "SetRule": 6}
"""Has the weights of the commands that a run needs most often. `_weight` estimates all others."""
MOVES_PER_WEIGHT: Final = 4


def store_case(seed: int, moves_max: int) -> Case:
    """Return the case of this seed. Nearly half of the seeds begin at an older format level."""
    draw = Stream(seed, "store")
    level = draw.choice((NEWEST, draw.choice([*LEVELS])))
    has_model = draw.chance(400_000)
    knobs = StoreKnobs(level, has_model, small_caps=not has_model and draw.chance(400_000))
    placed = sorted(each for name in (*COMMANDS, *OTHER_MOVES) for each in _placed(seed, name))
    moves = tuple(Move(name, number) for _, name, number in placed[:moves_max])
    return Case(seed, voters=1, sizes=small_sizes(seed), store=knobs, moves=moves)


def _placed(seed: int, name: str) -> Iterator[tuple[int, str, int]]:
    """Yield the moves of this name, each with a number that decides its position in the run."""
    draw, kind = Stream(seed, "moves", name), COMMANDS.get(name)
    share_ppm = Stream(seed, "share of moves").choice((350_000, 600_000, 850_000))
    feature = Stream(seed, "feature", kind.__module__ if kind else name)
    is_on = feature.chance(share_ppm) and (name in WEIGHTS or draw.chance(800_000))
    if is_on or name in NEVER_OFF:
        weight = _weight(kind) if kind else OTHER_MOVES[name]
        for _ in range(draw.between(1, 2 * weight * feature.choice((1, 2, MOVES_PER_WEIGHT)))):
            yield draw.below(MILLION), name, draw.below(DRAW_MAX)


def _weight(kind: type[c.Command]) -> int:
    """Return how often a command is sent. A command about a job has more to decide than others."""
    fields = get_type_hints(kind).keys()
    about_jobs = len(fields & {"job_id", "job_ids", "job", "jobs"}) + len(fields & {"token", "tokens"})
    return WEIGHTS.get(kind.__name__, 1 + about_jobs * (1 if issubclass(kind, c.StorageCall) else 2))
