"""Runs the setup of a service, such as its migrations, as a simulation without faults. Like every
simulated program, it can therefore reach no real database and change no real file."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Final

from simpy.events import ProcessGenerator

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, JobsKnobs, NetworkKnobs
from quorker_sim.framework.handles import SimulatedClient
from quorker_sim.framework.parts import Oracle
