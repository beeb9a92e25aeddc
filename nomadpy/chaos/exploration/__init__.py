"""Fail each call that a request makes, one at a time, and report what the application gets wrong."""
