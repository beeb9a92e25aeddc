"""Enforce network policy and balance virtual service addresses in the kernel."""
