"""Start agents of Nomad or nomadpy on loopback, with the same configuration."""

import contextlib
import functools
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil

from bench import process_usage, subreaper
from bench.credentials import Credentials, temporary_credentials
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import HOST, free_ports

START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 120.0
POLL_S = 0.02

_CONFIG = """
name      = "agent-{http}"
data_dir  = "{directory}/data"
bind_addr = "{host}"
log_level = "WARN"
advertise {{
  http = "{host}"
  rpc  = "{host}"
  serf = "{host}"
}}
ports {{
  http = {http}
  rpc  = {rpc}
  serf = {serf}
}}
limits {{
  http_max_conns_per_client = 0
  rpc_max_conns_per_client  = 0
  https_handshake_timeout   = "60s"
}}
client {{
  options = {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }}
}}
"""
_NOMAD_CONFIG = """
disable_update_check = true
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
"""
_SERVER_CONFIG = """
server {{
  enabled          = true
  bootstrap_expect = {count}
  {join}
}}
"""
_CLIENT_CONFIG = """
client {{
  enabled = true
  servers = ["{server}"]
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"""


@dataclass(frozen=True)
class Product:
    """One side of a comparison."""

    name: str
    executable: str
    is_nomad: bool = False


class Agent:
    """A running agent process."""

    def __init__(
        self,
        product: Product,
        directory: Path,
        config: str,
        flags: Sequence[str],
        docker_host: str,
        credentials: Credentials | None = None,
    ) -> None:
        http, rpc, serf = free_ports(3)
        self.credentials = credentials
        self.tls = credentials.https_context() if credentials else None
        self.api = ApiClient(f"{HOST}:{http}", self.tls)
        self.url = f"{'https' if credentials else 'http'}://{self.api.address}"
        self.rpc_address = f"{HOST}:{rpc}"
        # Nomad's servers join each other through gossip, and nomadpy's through RPC.
        self.join_address = f"{HOST}:{serf}" if product.is_nomad else self.rpc_address
        common = _CONFIG.format(directory=directory, host=HOST, http=http, rpc=rpc, serf=serf)
        command = [
            sys.executable,
            "-I",
            "-S",
            subreaper.__file__,
            product.executable,
            "agent",
            *flags,
        ]
        files = {"common": common, "role": config, "nomad": _NOMAD_CONFIG * product.is_nomad}
        if credentials:
            files["security"] = credentials.server_config()
        for name, text in files.items():
            if text:
                (directory / f"{name}.hcl").write_text(text)
                command += ["-config", str(directory / f"{name}.hcl")]
        self._log = directory / "agent.log"
        self.started_at = time.monotonic()
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=_environment(docker_host or f"unix://{directory}/no-docker.sock"),
                start_new_session=True,
            )

    def processes(self) -> list[psutil.Process]:
        """Return the agent, its helper processes and its tasks, except for containers."""
        if self._process.poll() is not None:
            return []
        return psutil.Process(self._process.pid).children(recursive=True)

    def cpu_s(self) -> float:
        """Return the CPU time of all of them so far."""
        return process_usage.cpu_s([psutil.Process(self._process.pid), *self.processes()])

    def wait_for(
        self, what: str, check: Callable[[], object], timeout_s: float = START_TIMEOUT_S
    ) -> None:
        """Poll until `check` is true. Raises TimeoutError, or RuntimeError with the log if the agent exits."""

        def poll() -> object:
            if self._process.poll() is not None:
                raise RuntimeError(f"the agent exited:\n{self._log.read_text()[-2000:]}")
            return check()

        until(poll, seconds=timeout_s, what=what, every_s=POLL_S)

    def wait_for_nodes(self, count: int) -> None:
        def are_ready() -> bool:
            ready = sum(node["Status"] == "ready" for node in self.api.get("/v1/nodes"))
            # Listing many nodes too often would slow down their registration.
            time.sleep(max(count - ready, 0) / 2000)
            return bool(ready >= count)

        self.wait_for(f"{count} ready nodes", are_ready)

    def stop(self) -> None:
        """Stop the agent, and kill the helpers and tasks that outlive it."""
        processes = self.processes()
        self._process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_TIMEOUT_S)
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        self._process.wait()


def _environment(docker_host: str) -> dict[str, str]:
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not re.match("NOMAD_|CONSUL_|VAULT_|DOCKER_|PYTHONDONTWRITEBYTECODE", name)
    }
    offline = {"CHECKPOINT_DISABLE": "1", "AWS_EC2_METADATA_DISABLED": "true"}
    return {**inherited, **offline, "DOCKER_HOST": docker_host}


@contextlib.contextmanager
def agent(
    product: Product,
    config: str = "",
    *,
    flags: Sequence[str] = (),
    docker_host: str = "",
    credentials: Credentials | None = None,
) -> Iterator[Agent]:
    """Run an agent in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="nomadpy-bench-") as name:
        directory = Path(name)
        # Tasks of the exec driver run as another user.
        directory.chmod(0o755)
        started = Agent(product, directory, config, flags, docker_host, credentials)
        try:
            yield started
        finally:
            started.stop()
            unmount_below(directory)


def unmount_below(directory: Path) -> None:
    """Detach what a daemon left mounted, so that its directory can be removed."""
    mounts = [partition.mountpoint for partition in psutil.disk_partitions(all=True)]
    for mount in sorted(mounts, reverse=True):
        if Path(mount).is_relative_to(directory):
            subprocess.run(["umount", "--lazy", mount], check=False)


def client(product: Product, server: Agent) -> contextlib.AbstractContextManager[Agent]:
    """Run a client with the raw_exec driver."""
    return agent(product, _CLIENT_CONFIG.format(server=server.rpc_address))


@contextlib.contextmanager
def servers(product: Product, count: int, *, secure: bool = False) -> Iterator[list[Agent]]:
    """Run servers with durable logs, and yield them with the leader first. secure: with TLS and ACLs."""
    with contextlib.ExitStack() as stack:
        credentials = stack.enter_context(temporary_credentials()) if secure else None
        started: list[Agent] = []
        for _ in range(count):
            join = ""
            if started:
                join = f'server_join {{\n retry_join = ["{started[0].join_address}"]\n}}'
            config = _SERVER_CONFIG.format(count=count, join=join)
            server = stack.enter_context(agent(product, config, credentials=credentials))
            server.wait_for(
                "the API", functools.partial(server.api.send, "GET", "/v1/status/peers?stale")
            )
            started.append(server)
        api = started[0].api
        started[0].wait_for("a leader", lambda: api.get("/v1/status/leader"))
        leader = api.get("/v1/status/leader")
        if credentials:
            api.put("/v1/acl/bootstrap", {"BootstrapSecret": credentials.token})
            for server in started:
                server.api.token = credentials.token
        yield sorted(started, key=lambda server: server.rpc_address != leader)


@contextlib.contextmanager
def simulated_nodes(
    product: Product, server: Agent, count: int, *, mode: str = "static"
) -> Iterator[None]:
    """Register large nodes that send heartbeats. They leave their allocations pending, unless nomadpy's `mode` is live."""
    if product.is_nomad:
        command = [sys.executable, "-m", "bench.nomad_nodes", server.rpc_address, str(count)]
    else:
        command = [product.executable, "simulate", "nodes", f"-count={count}", "-shape=big"]
        command += [f"-mode={mode}", f"-address={server.rpc_address}"]
    if server.credentials:
        command += [f"--{name}={file}" for name, file in server.credentials.files("client").items()]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            server.wait_for_nodes(count)
            yield
            if process.poll() is not None:
                raise RuntimeError("the simulated nodes exited during the measurement")
        finally:
            process.kill()
