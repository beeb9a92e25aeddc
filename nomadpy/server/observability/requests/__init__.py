"""Ingress requests and their figures, which a server collects from the nodes."""
