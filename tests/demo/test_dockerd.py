"""The demo's private Docker daemon."""

import os

import pytest

from nomadpy.demo.dockerd import DockerUnavailableError, start_private


@pytest.mark.needs_root
def test_a_user_without_sbin_on_the_path_is_told_that_docker_needs_root(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "/usr/local/bin:/usr/bin:/bin")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(DockerUnavailableError, match="requires root"):
        start_private(tmp_path)
