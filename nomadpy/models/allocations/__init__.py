"""Allocations and what their task events mean."""
