"""Point-in-time captures of host volumes, for backups and replicas. See docs/reference/backups.md."""
