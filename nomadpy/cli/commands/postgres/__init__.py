"""The `postgres` commands."""
