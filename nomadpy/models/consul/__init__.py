"""Data types of the built-in Consul."""
