"""Run the scheduler workers, and verify and commit their plans."""
