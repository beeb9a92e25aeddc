"""The gauges of a running node."""
