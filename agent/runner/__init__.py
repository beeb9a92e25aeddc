"""Run allocations: pure state machines make the decisions, and runners carry them out."""
