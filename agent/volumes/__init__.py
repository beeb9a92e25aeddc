"""Host volumes on this node."""
