"""Collect the observations of a release. Nothing here decides its verdict."""
