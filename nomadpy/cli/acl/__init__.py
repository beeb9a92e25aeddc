"""Commands of access control, and `login`."""
