"""The in-memory store for the replicated state."""
