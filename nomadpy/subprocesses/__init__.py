"""Worker processes with time and memory limits, for user-supplied templates and policies."""
