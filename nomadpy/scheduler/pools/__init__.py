"""Decide when the nodes of a pool are added and removed."""
