"""Checks the guarantees that must hold in every run. Each check is called an oracle.
`cases.oracle_names` lists the oracles, and each module explains its method."""
