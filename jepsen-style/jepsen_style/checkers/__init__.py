"""Checkers that also need observations of the nodes, such as their processes, logs and resource usage."""
