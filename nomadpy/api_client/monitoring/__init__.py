"""Follow submitted work, explain its failures, and wait for the work of other commands."""
