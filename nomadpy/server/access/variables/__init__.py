"""Encrypted variables and their locks."""
