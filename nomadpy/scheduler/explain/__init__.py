"""Explain placement decisions and run what-if simulations. Nothing in this package modifies state."""

from nomadpy._compat import keep_former_attributes

keep_former_attributes(__name__)
