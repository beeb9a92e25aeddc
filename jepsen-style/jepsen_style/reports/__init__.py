"""Analyze a finished run, and present its results."""
