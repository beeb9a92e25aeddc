"""What a deployment tells its user: the plan, the warnings, and whether the result works."""
