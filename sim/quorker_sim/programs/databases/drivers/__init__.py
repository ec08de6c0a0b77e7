"""Connects the drivers of PostgreSQL to simulated hosts, and keeps them from real servers.

asyncpg and pg8000 use Python's sockets, which are simulated already. psycopg and psycopg2 use
libpq, a library in C, so they need a relay.

    loading         patches each driver for one run, as soon as it is imported
    patches         replaces an attribute for programs, and leaves it for the test
    settings        reads where libpq should connect, and refuses what cannot be simulated
    relay           copies between libpq and the simulated network
    for_psycopg     the patches of psycopg 3
    for_psycopg2    the patches of psycopg2
    for_sockets     the patches of asyncpg and pg8000
    stored_methods  finds the methods that no patch can reach
"""
