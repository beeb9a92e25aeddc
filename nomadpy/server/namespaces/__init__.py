"""Namespaces and their quotas."""
