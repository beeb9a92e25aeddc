"""Follow submitted work, and explain its failures."""
