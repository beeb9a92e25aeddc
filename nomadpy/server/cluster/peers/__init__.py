"""The servers of this region: Raft membership, autopilot, log formats and checksums."""
