"""Finds `quorker sim` through an entry point, because the simulator stands above the app."""

from importlib.metadata import distribution

(_entry_point,) = distribution("quorker").entry_points.select(group="quorker.commands", name="sim")
_commands = _entry_point.load()
sim_program = _commands.load_program()
take_process = _commands.take_process
