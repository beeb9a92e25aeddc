"""Gauges for a running agent."""
