"""Defines the formats of the network and of flight recordings. No socket, file or clock is used
here."""
