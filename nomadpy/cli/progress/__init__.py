"""Monitors an evaluation and its deployment and displays their progress."""
