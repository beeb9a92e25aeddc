"""Policy as code: CEL expressions that decide whether a job can be registered."""
