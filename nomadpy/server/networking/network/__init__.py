"""The servers' part of the cluster network."""
