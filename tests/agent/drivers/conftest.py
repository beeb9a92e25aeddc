"""The Docker fixtures for the driver tests."""

from tests.support.docker_daemon import docker_host, private_docker

__all__ = ["docker_host", "private_docker"]
