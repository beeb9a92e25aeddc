"""Keep a recent copy of each replicated host volume on another node."""
