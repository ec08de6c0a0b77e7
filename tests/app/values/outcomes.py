"""Prints what becomes of listed and generated values, for the version of quorker that runs this.

With a file as its second argument, it reads the values that another version has written there.
"""

import json
import logging.handlers
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parents[3]))

from quorker import BadPayload
from quorker.client.step_records import new_signal
from quorker.durable.digests import digest_of
from quorker.values import differences
from quorker.values.payload import decode_result
from quorker.values.typed_values import (
    checked_value,
    packed_arguments,
    packed_result,
    typed_result,
    whole_arguments,
)
from tests.app.values.newer_kinds import NEWER
from tests.app.values.test_generated import Kinds
from tests.support.value_kinds import CONVERTED, EQUAL, REFUSED, WARNED, portrait

log = logging.handlers.BufferingHandler(1000)


def arrival(read, packed):
    """Return the portrait and the digest of the value, or why a worker does not use it."""
    try:
        with differences.collected_losses() as losses:
            value = read(packed)
    except BadPayload:
        return "rejected"
    if losses:
        return "left"
    try:
        return [repr(portrait(value)), digest_of(value).hex()]
    except BadPayload, ValueError:
        return [repr(portrait(value)), None]


def outcome(write, read, given):
    log.flush()
    differences._log_once.cache_clear()
    try:
        packed = write() if given is None else bytes.fromhex(given.get("bytes", ""))
    except Exception as error:  # noqa: BLE001
        return {"error": type(error).__name__}
    arrived = arrival(read, packed) if packed else "rejected"
    return {"bytes": packed.hex(), "arrived": arrived, "warnings": len(log.buffer)}


def outcomes(name, value, hint, given):
    def task(value): ...

    task.__annotations__.update({"value": hint, "return": hint})
    ways = {
        "argument": (
            lambda: packed_arguments(task, [value], {}, 2**16),
            lambda packed: whole_arguments(task, packed)[0][0],
        ),
        "result": (
            lambda: packed_result(task, value, 2**16),
            lambda packed: typed_result(task, decode_result(packed)),
        ),
        "signal": (
            lambda: new_signal("1", "paid", value, None).value,
            lambda packed: checked_value(decode_result(packed), hint, "signal"),
        ),
        "untyped signal": (
            lambda: new_signal("1", "paid", value, None).value,
            lambda packed: checked_value(decode_result(packed), Any, "signal"),
        ),
    }
    return {f"{way}: {name}": outcome(*each, given.get(f"{way}: {name}")) for way, each in ways.items()}


def values(seeds):
    listed = {**EQUAL, **REFUSED, **WARNED, **CONVERTED, **NEWER}
    del listed["unset field with a factory"], listed["field without init"]  # Their values are random.
    for name, (value, hint, *_) in listed.items():
        yield name, value, hint
        yield f"list of {name}", [value, value], list[hint]
    for seed in range(seeds):
        hint, make = Kinds(seed).any(3)
        yield f"seed {seed}", make(), hint
        yield f"list of seed {seed}", [make() for _ in range(4)], list[hint]


if __name__ == "__main__":
    logging.getLogger().addHandler(log)
    written = json.loads(Path(sys.argv[2]).read_text()) if sys.argv[2:] else {}
    found = [outcomes(*each, written) for each in values(int(sys.argv[1]))]
    print(json.dumps({name: each for of_value in found for name, each in of_value.items()}))
