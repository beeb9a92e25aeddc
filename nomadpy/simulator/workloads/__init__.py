"""Simulated users, each with the invariants that their requests must preserve."""
