"""The cluster-wide backup policy: its API, state snapshots, database backups and test restores."""
