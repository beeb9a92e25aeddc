"""Track node heartbeats, and drain nodes."""
