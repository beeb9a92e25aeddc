"""Pull images, authenticate to registries, and remove unused images."""
