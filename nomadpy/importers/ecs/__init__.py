"""Task definitions and services of Amazon ECS."""
