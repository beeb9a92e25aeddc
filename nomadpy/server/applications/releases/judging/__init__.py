"""Reach a release's verdict from its observations. Everything here is pure, and verdicts.py is the entry point."""
