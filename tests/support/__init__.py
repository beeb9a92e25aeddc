"""Helpers that tests share: fake and real clusters, sample data and recordings."""
