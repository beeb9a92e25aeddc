"""Accept HTTP connections, and enforce their limits."""
