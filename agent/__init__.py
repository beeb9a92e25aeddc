"""The client: runs allocations on a node and reports their status to the servers."""
