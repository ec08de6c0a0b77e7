"""This is the name that `quorker_transport.hangfire_api.transaction` had in 0.2.0."""

from quorker_transport.hangfire_api.transaction import *
