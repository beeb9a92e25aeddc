"""Task logs on this node."""
