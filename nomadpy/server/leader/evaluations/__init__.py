"""Queue evaluations, and hold those that must wait."""
