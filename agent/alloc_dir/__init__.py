"""Allocation directories: their layout, mounts, file access and migration."""
