from quorker_sim.stories.pictures.methods import *
