"""Warm workers: tasks that stay alive between runs, and scale with their job's queue."""
