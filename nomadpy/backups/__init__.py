"""Off-site backups: encryption and S3-compatible storage. Their libraries are imported on first use."""
