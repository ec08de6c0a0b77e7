from quorker_sim.stories.pictures.canvas import *
