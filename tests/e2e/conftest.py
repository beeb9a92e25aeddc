"""Shared fixtures for real clusters: a Docker daemon and its image."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.dockerd import Docker, DockerUnavailableError, find_or_start, make_image
from nomadpy.demo.leftovers import remove_folder


@pytest.fixture(scope="session")
def docker() -> Iterator[Docker]:
    """A Docker daemon with the busybox image. Fails with the reason if none can be started."""
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-docker-"))
    try:
        daemon = find_or_start(directory)
    except DockerUnavailableError as error:
        remove_folder(directory)
        pytest.fail(f"these tests need Docker: {error}")
    try:
        make_image(daemon)
        yield daemon
    finally:
        daemon.close()
        remove_folder(directory)


@pytest.fixture(scope="session")
def image(docker: Docker) -> str:
    """The tag of the busybox image."""
    return make_image(docker)
