"""Plans short runs of the stack engine, each of which brings one situation about."""
