"""Fault injection for nomadpy clusters: workloads, nemeses, recorded histories and checkers."""
