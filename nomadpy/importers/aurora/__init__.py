"""Import Apache Aurora configuration files."""
