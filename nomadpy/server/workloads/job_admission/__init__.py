"""Check and complete a job before it is registered."""
