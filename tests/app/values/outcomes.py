"""Prints what becomes of listed and generated values, for the version of quorker that runs this."""

import json
import logging.handlers
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[3]))

from quorker.values import differences
from quorker.values.payload import decode_call, decode_result
from quorker.values.typed_values import packed_arguments, packed_result, typed_arguments, typed_result
from tests.app.values.test_generated import Kinds
from tests.support.value_kinds import EQUAL, REFUSED, portrait

log = logging.handlers.BufferingHandler(1000)


def outcome(write, read):
    log.flush()
    differences._log_once.cache_clear()
    try:
        packed = write()  # A call with strict keys has the long form of the same header.
        found = [packed.hex().replace("dc0002", "92", 1), repr(portrait(read(packed)))]
    except Exception as error:  # noqa: BLE001
        found = [type(error).__name__, str(error)]
    return [*found, sorted(each.getMessage() for each in log.buffer)]


def outcomes(value, hint):
    def task(value): ...

    task.__annotations__.update({"value": hint, "return": hint})
    return [
        outcome(
            lambda: packed_arguments(task, [value], {}, 2**16),
            lambda packed: typed_arguments(task, *decode_call(packed))[0][0],
        ),
        outcome(
            lambda: packed_result(task, value, 2**16),
            lambda packed: typed_result(task, decode_result(packed)),
        ),
    ]


def values(seeds):
    listed = {**EQUAL, **REFUSED}
    # The last release only warned of these results, which change.
    del listed["attribute that follows a changed field"], listed["key of the second enum"]
    del listed["unset field with a factory"], listed["field without init"]  # Their values are random.
    for name, (value, hint) in listed.items():
        yield name, value, hint
        yield f"list of {name}", [value, value], list[hint]
    for seed in range(seeds):
        hint, make = Kinds(seed).any(3)
        yield f"seed {seed}", make(), hint
        yield f"list of seed {seed}", [make() for _ in range(4)], list[hint]


if __name__ == "__main__":
    logging.getLogger().addHandler(log)
    print(json.dumps({name: outcomes(value, hint) for name, value, hint in values(int(sys.argv[1]))}))
