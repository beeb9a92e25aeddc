"""Send and store replicas of host volumes. See docs/reference/backups.md."""
