"""Evaluations: their API, the broker, and those that must wait."""
