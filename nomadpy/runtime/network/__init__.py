"""The host's network interfaces."""
