"""Compute the launch times of periodic jobs."""
