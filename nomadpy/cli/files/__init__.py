"""Readers for job files and specification files."""
