"""The job commands."""
