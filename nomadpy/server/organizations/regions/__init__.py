"""Federation: region discovery, request forwarding, replication and multi-region jobs."""
