"""The table of stacks: its endpoints, and its upkeep."""
