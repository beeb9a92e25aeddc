"""Whole applications: their releases, previews, backups and fault tests."""
