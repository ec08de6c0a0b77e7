"""Keeps imports working that use this module path of version 0.1.0."""

from quorker.contrib.flask import *
