"""Follow an evaluation and its deployment, and show their progress."""
