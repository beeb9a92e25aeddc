"""Nemeses, each of which injects and reverts one fault."""
