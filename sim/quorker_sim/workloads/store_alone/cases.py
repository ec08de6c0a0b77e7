"""Expands a seed into the moves of a run in which the job store runs alone.

Each seed turns on some features of the store, and some of their commands (swarm testing). Each name
draws its moves from its own stream, so a new command adds moves and changes no others.

Some bugs need five commands of one feature on one job, which an even mix hardly ever sends. So most
seeds have a *focus*: one feature gets up to half of the moves, and few other features are on. Many
bugs lie between two features, so half of these seeds also have a *partner*, which is always on.
"""

from collections.abc import Iterator
from functools import cache
from typing import Final, get_type_hints

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.knobs import StoreKnobs
from quorker_sim.cluster.cases.operations import Move
from quorker_sim.cluster.cases.store_moves import COMMANDS, FEATURE_OF, FEATURES, OTHER_MOVES
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.cluster.generators.settings import small_sizes
from quorker_sim.world.randomness import MILLION, Stream

MOVES_OF: Final = {
    "batches": ("SetLimits",),
    "collections": ("SetLimits",),
    "commands": ("crash",),
    "history": ("work",),
    "schedules": ("set-clock", "wait", "SetLimits"),
    "storage_api": ("deploy",),
    "tenants": ("nest", "deploy"),
}
"""Lists the moves from outside a feature that it needs often if it is the focus."""
NEVER_OFF: Final = (
    "EnqueueJobs",
    "CompleteJob",
    "FailJob",
    "wait",
    "deadline",
    "work",
    "follow",
    "read",
    "raise-level",
)
WEIGHTS: Final = {
    "EnqueueJobs": 12, "WriteStep": 30, "EndRun": 12, "SignalJob": 6, "SetRule": 6, "Transaction": 8, "FetchNext": 6,
    "TryLock": 4,
}  # fmt: skip
"""Has the weights of the commands that a run needs most often. `weight_of` estimates all others."""
MOVES_PER_WEIGHT: Final = 4
FOCUS_WEIGHTS: Final = (40, 120, 240)  # The commands of the focus have one of these weights together.
WITHOUT_MODEL: Final = ("history", "steps")  # The reference model does not know these features.
FOCI: Final = (*FEATURES, "steps", "steps", "tenants", "tenants", "storage_api", "schedules")
"""Has the features with most rules more than once."""


def partner_of(seed: int, focus: str) -> str:
    """Return the feature that this seed combines with its focus, or ""."""
    draw = Stream(seed, "partner")
    return draw.choice(FOCI) if focus and draw.below(2) else ""


def store_case(seed: int, moves_max: int, focus: str = "") -> Case[StoreAlone]:
    """Return the case of this seed, which also chooses the focus unless one is given. More than a
    third of the seeds begin at an older format level."""
    draw = Stream(seed, "store")
    focus = focus or (draw.choice(FOCI) if draw.chance(800_000) else "")
    needed = min((COMMANDS[name].LEVEL for name in COMMANDS if FEATURE_OF[name] == focus), default=0)
    level = draw.choice((NEWEST, draw.choice([each for each in LEVELS if each >= needed])))
    has_model = draw.chance(750_000) and {focus, partner_of(seed, focus)}.isdisjoint(WITHOUT_MODEL)
    knobs = StoreKnobs(level, has_model, not has_model and draw.chance(600_000), focus)
    names = (*COMMANDS, *filter(OTHER_MOVES.__getitem__, OTHER_MOVES))
    placed = sorted(each for name in names for each in _placed(seed, name, focus))
    moves = tuple(Move(name, number) for _, name, number in placed[:moves_max])
    return Case(StoreAlone(sizes=small_sizes(seed), store=knobs, moves=moves), seed)


def _placed(seed: int, name: str, focus: str) -> Iterator[tuple[int, str, int]]:
    """Yield the moves of this name, each with a number that decides its position in the run."""
    draw = Stream(seed, "moves", name)
    feature = Stream(seed, "feature", FEATURE_OF.get(name, name))
    shares_ppm = (150_000, 350_000, 600_000) if focus else (350_000, 600_000, 850_000)
    is_on = feature.chance(Stream(seed, "share of moves").choice(shares_ppm))
    is_on |= FEATURE_OF.get(name) == partner_of(seed, focus)
    weight = (weight_of(name) if name in COMMANDS else OTHER_MOVES[name]) * feature.choice(
        (1, 2, MOVES_PER_WEIGHT)
    )
    if FEATURE_OF.get(name) == focus:
        total = sum(weight_of(each) for each in COMMANDS if FEATURE_OF[each] == focus)
        is_on = True
        weight = max(weight, feature.choice(FOCUS_WEIGHTS) * weight_of(name) // total)
    if name in MOVES_OF.get(focus, ()):
        is_on = True
        weight = MOVES_PER_WEIGHT + weight
    if name in NEVER_OFF or (is_on and (name in WEIGHTS or draw.chance(850_000))):
        for _ in range(draw.between(1, 2 * weight)):
            yield draw.below(MILLION), name, draw.below(DRAW_MAX)


@cache
def weight_of(name: str) -> int:
    """Return how often a command is sent. A command about a job has more to decide than others."""
    kind = COMMANDS[name]
    fields = get_type_hints(kind).keys()
    about_jobs = len(fields & {"job_id", "job_ids", "job", "jobs"}) + len(fields & {"token", "tokens"})
    return WEIGHTS.get(name, 1 + about_jobs * (1 if issubclass(kind, c.StorageCall) else 2))
