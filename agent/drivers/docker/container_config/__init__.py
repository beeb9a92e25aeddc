"""Translate a task into the configuration of its container."""
