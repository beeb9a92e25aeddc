"""Traces that follow a job version from its submission until it is healthy."""
