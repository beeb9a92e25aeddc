"""Try a service's new instances while its old ones still serve."""
