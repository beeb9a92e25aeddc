"""Point-in-time captures of host volumes, for backups and replicas. See docs/concepts/volume-captures.md."""
