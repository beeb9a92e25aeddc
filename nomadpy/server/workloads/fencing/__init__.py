"""Lease-based fencing: an isolated node stops an allocation before its successor starts."""
