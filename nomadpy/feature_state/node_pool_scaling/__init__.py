"""Decide when to add nodes to a pool and when to remove them."""
