"""Runs the functions of a test as the programs of hosts."""

from quorker_sim import Programs


def with_functions(hosts, **options):
    """Return `Programs` in which each function shares the variables of the test."""
    functions = [name for name, program in hosts.items() if callable(program)]
    return Programs(hosts, **{"keeps_variables": functions, **options})
