"""Delete finished and expired objects from the state."""
