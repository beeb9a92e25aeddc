"""A pytest plugin that runs jobs on a temporary dev agent. Enable it with `pytest_plugins = ["nomadpy.sdk.testing"]`."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from nomadpy.api_client.client import Settings
from nomadpy.runtime.errors import PermissionDeniedError, UnreachableError
from nomadpy.sdk._cancellation import Deadline
from nomadpy.sdk._client import Client

__all__ = ["dev_agent", "nomadpy_client"]

_TIMEOUT = timedelta(minutes=2)


@pytest.fixture
def nomadpy_client() -> Iterator[Client]:
    """A client for a dev agent that only this test uses."""
    with dev_agent() as client:
        yield client


@contextlib.contextmanager
def dev_agent(config: str = "") -> Iterator[Client]:
    """Run a dev agent on free loopback ports, and stop it and its tasks after the block.

    `config` is more agent configuration, in HCL. If it enables ACLs, the client has a management token. The
    environment and contexts are ignored, so a test cannot reach a real cluster by accident.
    """
    with tempfile.TemporaryDirectory(prefix="nomadpy-test-") as directory:
        http_port, rpc_port = _free_ports()
        defaults = {
            "ports": {"http": http_port, "rpc": rpc_port},
            "client": {"options": {"fingerprint.denylist": "env_aws"}},
        }
        Path(directory, "1-defaults.json").write_text(json.dumps(defaults), encoding="utf-8")
        Path(directory, "2-config.hcl").write_text(config, encoding="utf-8")
        log = Path(directory, "agent.log")
        with log.open("wb") as output:
            agent = subprocess.Popen(
                [sys.executable, "-m", "nomadpy", "agent", "-dev", "-config", directory],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={
                    name: value
                    for name, value in os.environ.items()
                    if not name.startswith(("NOMAD_", "NOMADPY_CONTEXT", "CONSUL_", "VAULT_"))
                },
            )
        try:
            settings = _wait_until_ready(agent, Settings(f"http://127.0.0.1:{http_port}"), log)
            with Client(settings=settings) as client:
                yield client
        finally:
            agent.terminate()
            try:
                agent.wait(_TIMEOUT.total_seconds())
            finally:
                agent.kill()


def _free_ports() -> tuple[int, int]:
    with (
        socket.create_server(("127.0.0.1", 0)) as first,
        socket.create_server(("127.0.0.1", 0)) as second,
    ):
        return first.getsockname()[1], second.getsockname()[1]


def _wait_until_ready(agent: subprocess.Popen[bytes], settings: Settings, log: Path) -> Settings:
    deadline = Deadline(_TIMEOUT)
    while agent.poll() is None and deadline.back_off():
        with Client(settings=settings) as client, contextlib.suppress(UnreachableError):
            try:
                if any(node.status == "ready" for node in client.nodes()):
                    return settings
            except PermissionDeniedError:
                settings = settings._replace(
                    token=client.request("PUT", "/v1/acl/bootstrap")["SecretID"]
                )
    output = log.read_text(encoding="utf-8", errors="replace")
    raise UnreachableError(f"The dev agent did not start. Its log ends with:\n{output[-4000:]}")
