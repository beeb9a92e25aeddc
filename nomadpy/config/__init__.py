"""Agent configuration: its blocks, and how files and flags are merged."""
