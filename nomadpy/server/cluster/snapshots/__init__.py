"""Snapshots of the cluster state: save, restore and scheduled backups."""
