"""Runs share the code objects of a module while its source is the same, but no variables."""

import os
import sys

from quorker_sim import Simulation, Workload
from tests.support.function_hosts import with_functions

SOURCE = """
calls = []
def answer():
    calls.append({})
    return answer.__code__, calls
"""


class Asks(Workload):
    requests = 0

    def request(self, client, draw):
        pass

    def check(self, client):
        yield client.call("edited_module:answer")


def test_module_is_compiled_again_only_after_an_edit(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def answer_with(number):
        (file := tmp_path / "edited_module.py").write_text(SOURCE.format(number))
        os.utime(file, (1, 1))
        return Simulation(with_functions({"web": lambda: None}), Asks, faults=[]).run().history[0].value

    codes, calls = zip(*map(answer_with, (1, 1, 2)), strict=True)
    assert calls == ([1], [1], [2])
    assert codes[0] is codes[1]
