"""The node and node pool commands."""
