"""Keeps the items in a ZEO server."""

from contextlib import closing

import ZEO


def add(item):
    with closing(ZEO.DB(("db", 8100))) as database, database.transaction() as connection:
        connection.root()[item] = 1


def listing():
    with closing(ZEO.DB(("db", 8100))) as database, database.transaction() as connection:
        return str([*connection.root()])
