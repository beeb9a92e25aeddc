"""The KV store and its sessions in the replicated state."""
