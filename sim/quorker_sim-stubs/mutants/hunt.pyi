from quorker_sim.verification.mutants.hunt import *
