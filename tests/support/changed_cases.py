"""Changes the fields of a case by name, whether its world or its subject has them."""

from quorker_sim.search.reductions import with_part


def changed(case, **values):
    for name, value in values.items():
        case = with_part(case, name, value)
    return case
