"""Build an agent's components from its configuration."""
