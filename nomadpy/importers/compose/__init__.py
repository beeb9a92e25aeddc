"""Compose files, as Docker Compose and Docker Swarm read them."""
