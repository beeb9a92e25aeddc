"""The client's local state, and recovery from its loss."""
