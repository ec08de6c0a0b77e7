"""The page of guarantees has the times that the oracles allow."""

import re
from pathlib import Path

import pytest

from quorker_sim.cluster.cases import promised_times

PAGE = Path(__file__).parents[4] / "docs/reference/guarantees.md"
WORDS = {1: "one second", 2: "two seconds"}
SENTENCES = {
    "SEAL_SECONDS": ("D3", lambda time: f"within {WORDS[time]} after each write"),
    "LOCAL_SHARE": ("T3", "The deadline is {} `d` after".format),
    "MAINTENANCE_MS": ("T5", "plus the {} ms between the leader's checks".format),
    "BURST_MS": ("T5", "up to {} ms later".format),
    "LATE_SECONDS": ("T6", lambda time: f"at most {WORDS[time]} late"),
    "SUCCESSION_TIMEOUTS": ("A1", "within {} election timeouts".format),
    "SETTLE_SECONDS": ("A4", "has failed or recovered for {} seconds".format),
    "SILENT_SETTLE_SECONDS": ("A4", "seconds become {} seconds".format),
    "WAIT_SECONDS": ("A4", "take at most {} seconds".format),
    "FAST_SECONDS": ("A4", lambda time: f"syncs of at most {time * 1000:g} ms"),
    "NARROWEST": ("A4", lambda rate: f"at least {rate // 125} kbit/s"),
    "NARROW_EXTRA_SECONDS": ("A4", "starts within {} seconds plus".format),
    "NARROW_FACTOR": ("A4", "plus {} times what the link needs".format),
}


@pytest.mark.parametrize("name", [name for name in vars(promised_times) if name.isupper()])
def test_guarantee_states_the_time_of_its_oracle(name):
    guarantee, sentence = SENTENCES[name]
    (text,) = re.findall(rf"(?ms)^\*\*{guarantee}\. .*?(?=^\*\*[A-Z]\d+\. |^#)", PAGE.read_text())
    assert sentence(getattr(promised_times, name)) in " ".join(text.split())
