"""Autoscaling, and the metrics that it follows."""
