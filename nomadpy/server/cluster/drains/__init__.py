"""Node drains: the migration order, the leader loop and progress reports."""
