"""This node's share of the images that are stored in the cluster."""
