"""Keeps imports working that use this module path of version 0.1.0."""

from quorker import *
from quorker import OpenConnection

Attached = OpenConnection
