"""Workloads: the operations that clients perform, and the checkers that verify them."""
