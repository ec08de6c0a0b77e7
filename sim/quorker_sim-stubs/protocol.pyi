from quorker_sim.framework.protocol import *
