"""Releases of stacks, which the leader admits, rolls out, judges and undoes."""
