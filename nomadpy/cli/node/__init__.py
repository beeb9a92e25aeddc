"""Commands of nodes and node pools."""
