"""Federation: other regions, calls to them, replication from the authoritative one, and multi-region jobs."""
