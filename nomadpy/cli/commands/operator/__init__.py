"""The `operator` commands."""
