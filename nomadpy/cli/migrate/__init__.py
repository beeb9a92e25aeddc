"""`migrate-from`: copy what a running Nomad has into this cluster."""
