"""Workloads: the requests that workers send, and the checkers for their results."""
