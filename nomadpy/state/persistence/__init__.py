"""Serialize the state for Raft snapshots, backups and checksums."""
