"""Create evaluations, and run the scheduler on them."""
