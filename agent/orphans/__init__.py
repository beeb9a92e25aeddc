"""Find and remove what this client left on its host and no allocation owns."""
