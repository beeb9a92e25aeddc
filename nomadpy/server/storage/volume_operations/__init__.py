"""Backups, restores and moves of host volumes."""
