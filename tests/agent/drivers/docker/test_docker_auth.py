"""Credential helpers and config files that Docker's library cannot use."""

import base64
import json
import os
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.image.auth import find_header, registry_header
from nomadpy.agent.drivers.docker.policy import AuthPolicy, DockerTaskConfig


@pytest.mark.parametrize("printed", ["{}", "null", '{"Username": "ann"}'])
def test_a_helper_that_prints_no_credentials_is_a_driver_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, printed: str
) -> None:
    helper = tmp_path / "docker-credential-odd"
    helper.write_text(f"#!/bin/sh\necho '{printed}'\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(DriverError, match="failed to find docker auth"):
        registry_header("web", None, AuthPolicy(helper="odd"))


@pytest.mark.parametrize("text", ["[1]", '{"auths": [1]}', '{"auths": {"r": {"auth": null}}}'])
def test_a_malformed_config_file_is_a_driver_error(tmp_path: Path, text: str) -> None:
    config = tmp_path / "config.json"
    config.write_text(text)
    with pytest.raises(DriverError, match="failed to find docker auth"):
        registry_header("web", None, AuthPolicy(config=str(config)))


def test_the_config_file_serves_registries_that_the_helper_does_not_know(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    helper = tmp_path / "docker-credential-cloud"
    helper.write_text(
        '#!/bin/sh\n[ "$(cat)" = cloud.test ] && exec echo \'{"Username": "bob", "Secret": "s"}\'\n'
        "echo credentials not found in native keychain; exit 1\n"
    )
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    config = tmp_path / "config.json"
    ann = {"auth": base64.b64encode(b"ann:pw").decode()}
    config.write_text(json.dumps({"auths": {"own.test": ann, "cloud.test": ann}}))
    policy = AuthPolicy(config=str(config), helper="cloud")
    assert b"bob" in base64.urlsafe_b64decode(registry_header("cloud.test/web", None, policy))
    assert b"ann" in base64.urlsafe_b64decode(registry_header("own.test/web", None, policy))
    assert registry_header("other.test/web", None, policy) == ""


@pytest.mark.real_time
async def test_a_helper_that_hangs_fails_the_pull_with_the_reason(tmp_path, monkeypatch) -> None:
    helper = tmp_path / "docker-credential-slow"
    helper.write_text("#!/bin/sh\nsleep 0.5\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr("nomadpy.agent.drivers.docker.image.auth.HELPER_TIMEOUT_S", 0.1)
    with pytest.raises(DriverError, match="timed out after"):
        await find_header("web", DockerTaskConfig(image="web"), AuthPolicy(helper="slow"), None)
