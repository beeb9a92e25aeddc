"""Dynamic host volumes and sticky claims. volume_operations/ has backups and moves."""
