"""Cluster-wide settings: their API, encryption and re-encryption."""
