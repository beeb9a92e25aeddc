"""Fixtures for third-party clients: a dev agent, and a client node with mutual TLS."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import HOST, free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.support.real_cluster import RealCluster, real_cluster

MANAGEMENT = "6f3a1c52-8d1e-4b7a-9c55-0e2f7b1d4a90"


@pytest.fixture(scope="session")
def go_build(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str, str], Path]:
    """Builds a package of a Go module in this directory, and returns the binary.

    `./run` installs Go next to the interpreter if the machine's version is missing or too old.
    """
    venv_go = Path(sys.executable).with_name("go")
    go = str(venv_go) if venv_go.exists() else shutil.which("go")

    def build(module: str, package: str) -> Path:
        if go is None:
            pytest.fail("Go is missing: `./run test` and `./run e2e` install it")
        target = tmp_path_factory.mktemp("go") / "program"
        built = subprocess.run(
            [go, "build", "-buildvcs=false", "-o", str(target), package],
            cwd=Path(__file__).parent / module,
            capture_output=True,
            text=True,
            timeout=1200,
        )
        assert built.returncode == 0, built.stderr
        return target

    return build


@pytest.fixture(scope="session")
def dev_agent() -> Iterator[ApiClient]:
    """`nomadpy agent -dev` on loopback, as on a developer's machine."""
    with agent() as running:
        yield running


@pytest.fixture(scope="session")
def guarded_agent() -> Iterator[ApiClient]:
    """A dev agent with ACLs. Its `token` is a management token."""
    with agent("acl {\n  enabled = true\n}\n", token=MANAGEMENT) as running:
        yield running


@contextlib.contextmanager
def agent(extra: str = "", *, token: str = "") -> Iterator[ApiClient]:
    """Yield a ready dev agent. extra: additional configuration. token: the ACL bootstrap secret."""
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-clients-"))
    http, rpc = free_ports(2)
    config = directory / "agent.hcl"
    config.write_text(
        f'name = "dev"\nports {{\n  http = {http}\n  rpc = {rpc}\n}}\n'
        f'plugin "raw_exec" {{\n  config {{\n    enabled = true\n  }}\n}}\n{extra}'
    )
    environment = {k: v for k, v in os.environ.items() if not k.startswith("NOMAD_")}
    with (directory / "agent.log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "nomadpy", "agent", "-dev", "-config", str(config)],
            stdout=log,
            stderr=log,
            cwd=directory,
            env={**environment, "TMPDIR": str(directory)},
        )
    api = ApiClient(f"{HOST}:{http}", token=token)

    def bootstrapped() -> bool:
        body = {"BootstrapSecret": token}
        return process.poll() is not None or bool(api.put("/v1/acl/bootstrap", body))

    def ready() -> bool:
        nodes = [] if process.poll() is not None else api.get("/v1/nodes")
        return process.poll() is not None or [n["Status"] for n in nodes] == ["ready"]

    try:
        if token:
            until(bootstrapped, seconds=30, what="an agent that is bootstrapped")
        until(ready, seconds=30, what="the development agent")
        assert process.poll() is None, (directory / "agent.log").read_text()
        yield api
    finally:
        process.terminate()
        try:
            process.wait(20)
        finally:
            end_processes_of(directory)
            remove_folder(directory)


@pytest.fixture(scope="session")
def tls_cluster() -> Iterator[RealCluster]:
    """A server and a client that require certificates."""
    with real_cluster(None, servers=1, clients=1) as running:
        yield running
