"""Names the moves of a job store that runs alone, and the features that they belong to."""

from typing import Final, get_type_hints

from quorker_core.jobs.commands import catalogue as c

COMMANDS: Final = {kind.__name__: kind for _, kind in sorted(c.COMMANDS.items())}
OTHER_MOVES: Final = {
    "wait": 12, "deadline": 10, "work": 6, "follow": 4, "read": 1, "repeat": 2, "set-clock": 1, "raise-level": 1,
    "nest": 1, "crash": 1, "deploy": 1, "end-relatives": 0, "backlog": 0,
}  # fmt: skip
"""Maps the moves that are not commands to their weights. Only aimed cases use weight 0."""


def _feature_of(kind: type[c.Command]) -> str:
    """Return the name of the package that declares a command. The storage API has two features."""
    return "collections" if "key" in get_type_hints(kind) else kind.__module__.split(".")[2]


FEATURE_OF: Final = {name: _feature_of(kind) for name, kind in COMMANDS.items()}
FEATURES: Final = sorted({*FEATURE_OF.values()})
