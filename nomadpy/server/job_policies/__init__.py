"""Policies as code: expressions in CEL that decide whether a job may be registered."""
