"""Specification files of cluster objects."""
