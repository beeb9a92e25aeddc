"""Data on the nodes: volumes, their replicas and backups, images, and the files of runs."""
