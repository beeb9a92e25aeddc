"""Close private task ports and task networks to machines outside the cluster."""
