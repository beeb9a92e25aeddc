"""Import Amazon ECS task definitions and services."""
