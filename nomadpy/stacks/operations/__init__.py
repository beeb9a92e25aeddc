"""Inspect, roll back and remove a deployed stack."""
