"""Certificates for ingress host names: issued by ACME or the cluster CA, or uploaded."""
