"""The client's part of the cluster backup policy: test restores, and the storage relay for databases."""
