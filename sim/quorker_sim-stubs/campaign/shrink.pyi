from quorker_sim.runs.shrink import *
