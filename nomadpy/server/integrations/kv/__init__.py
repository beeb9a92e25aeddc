"""RPC handlers and the leader duty for the KV store and sessions."""
