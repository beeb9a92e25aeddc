"""Backups of host volumes with restic."""
