"""Keep a copy of a host's disk from acting as that host."""
