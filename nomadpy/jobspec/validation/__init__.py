"""Validate a canonical job, one module per block."""
