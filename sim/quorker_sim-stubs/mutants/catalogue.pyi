from quorker_sim.verification.mutants.catalogue import *
