"""A replay token cannot expand without limit."""

import base64
import zlib

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.packing import packb
from quorker_sim.scenario_files.replay_tokens import CASE_BYTES_MAX, PREFIX, case_of
from tests.support.documented_limits import reaches


def token_with(packed):
    return PREFIX + base64.b85encode(zlib.compress(packed, 1)).decode()


@reaches("Case in a replay token, uncompressed", CASE_BYTES_MAX)
@pytest.mark.slow
def test_token_past_the_size_is_refused():
    at, past = (packb([bytes(CASE_BYTES_MAX - 15 + more), {"nodes": 0}]) for more in (1, 2))
    assert len(at) == CASE_BYTES_MAX
    with pytest.raises(InvalidInput, match="unknown key 'nodes'"):  # It was unpacked.
        case_of(token_with(at))
    with pytest.raises(InvalidInput, match="damaged"):
        case_of(token_with(past))


@pytest.mark.parametrize("depth", [500, 1_000, 30_000])
def test_token_with_deep_keys_is_refused(depth):
    with pytest.raises(InvalidInput):
        case_of(token_with(b"\x92\xa0" + b"\x81\xa4seed" * depth + b"\x01"))
