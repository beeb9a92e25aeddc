"""Send a run's inputs, and receive its outputs."""
