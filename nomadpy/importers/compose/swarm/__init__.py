"""Swarm's templates, such as `{{.Task.Slot}}`, and the names and mounts that they produce."""
