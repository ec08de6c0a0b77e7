"""Simulates a user's `StateMachine` on members of the core engine."""
