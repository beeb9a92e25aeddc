"""Runs one database member inside its container. It uses only the standard library."""
