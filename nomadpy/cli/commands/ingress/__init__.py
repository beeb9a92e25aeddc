"""The `ingress` commands."""
