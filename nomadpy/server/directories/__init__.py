"""Compare the objects that a directory declares with those of the cluster."""
