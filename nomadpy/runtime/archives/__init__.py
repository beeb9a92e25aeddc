"""Read untrusted archives within limits."""
