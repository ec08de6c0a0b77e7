from quorker_sim.verification.mutants.mutant import *
