"""Node liveness: heartbeats, suspicion, and marking nodes down."""
