"""Container images that are stored on the cluster's nodes."""
