"""This is the name that `quorker_transport.hangfire_api` had in 0.2.0."""
