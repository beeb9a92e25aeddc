"""Checking for, replacing, rotating and locking files."""
