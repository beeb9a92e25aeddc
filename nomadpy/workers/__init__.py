"""Processes with limits of time and memory, for programs that users write: templates and policies."""
