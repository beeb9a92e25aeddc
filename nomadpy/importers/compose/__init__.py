"""Import Compose files, as interpreted by Docker Compose and Docker Swarm."""
