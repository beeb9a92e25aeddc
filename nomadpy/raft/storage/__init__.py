"""What Raft keeps on a server's disk: the log and the snapshots."""
