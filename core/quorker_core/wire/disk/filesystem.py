"""This is the name that `quorker_core.disk.filesystem` had in 0.2.0."""

from quorker_core.disk.filesystem import *
