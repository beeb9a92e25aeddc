"""Prefix and fuzzy search."""
