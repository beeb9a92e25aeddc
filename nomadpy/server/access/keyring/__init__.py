"""Root keys and their rotation."""
