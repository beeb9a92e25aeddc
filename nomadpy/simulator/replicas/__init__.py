"""The scenario for replicated host volumes."""
