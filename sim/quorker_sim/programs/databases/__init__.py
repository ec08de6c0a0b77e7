"""Offers hosts that run a ready-made server instead of a program: PostgreSQL and Redis."""
