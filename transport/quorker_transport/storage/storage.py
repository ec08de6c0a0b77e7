"""This is the name that `quorker_transport.hangfire_api.storage` had in 0.2.0."""

from quorker_transport.hangfire_api.storage import *
