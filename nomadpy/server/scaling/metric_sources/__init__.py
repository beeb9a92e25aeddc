"""Metric sources for scaling policy checks, one module per source type."""
