"""Warm workers: send runs to tasks that serve HTTP, and report their responses as results."""
