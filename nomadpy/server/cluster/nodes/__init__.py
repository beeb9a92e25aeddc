"""Node registration and the API for nodes and node pools."""
