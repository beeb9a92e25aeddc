"""Plan, apply and export a directory of files that describes a cluster."""
