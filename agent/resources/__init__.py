"""Measure the CPU, memory and disk space that this host and its tasks use."""
