"""Explain placement decisions and run what-if simulations. Nothing in this package modifies state."""
