"""Wall clock fault injection."""
