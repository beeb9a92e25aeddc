"""The resource usage of this node and its tasks."""
