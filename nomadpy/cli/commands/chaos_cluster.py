"""Cluster access for `chaos`: server discovery, fault permission checks, and workload clients."""

import http.client
import os
import re
import shlex
import sys
from collections.abc import Mapping, Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.chaos.experiment.consistency import Consistency
from nomadpy.chaos.experiment.guardian import Fault
from nomadpy.chaos.experiment.run import Settings
from nomadpy.cli.commands.node.faults import FaultApi, parse_fault
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import warn
from nomadpy.faults.workloads.base import Workload
from nomadpy.faults.workloads.client import NodeClient, NotDoneError
from nomadpy.faults.workloads.registry import API_WORKLOADS
from nomadpy.faults.workloads.workers import remove_written
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy

_PROGRAM = (sys.executable, "-P", "-m", "nomadpy")
_VARIABLES = {
    "address": "NOMAD_ADDR",
    "region": "NOMAD_REGION",
    "namespace": "NOMAD_NAMESPACE",
    "token": "NOMAD_TOKEN",
    "ca-cert": "NOMAD_CACERT",
    "ca-path": "NOMAD_CAPATH",
    "client-cert": "NOMAD_CLIENT_CERT",
    "client-key": "NOMAD_CLIENT_KEY",
    "tls-server-name": "NOMAD_TLS_SERVER_NAME",
}


class _ServerClient(NodeClient):
    """A workload client that uses the command's token, namespace, and TLS settings."""

    def __init__(self, name: str, client: Client, timeout_s: float) -> None:
        super().__init__(name, client.host, None, timeout_s)
        client.failover = None  # The history records which server responded.
        self._client = client
        if client.settings.token:
            self.headers["X-Nomad-Token"] = client.settings.token

    def _target(self, path: str, query: dict[str, str] | None) -> str:
        return self._client.target(path, query)

    def _open(self, timeout_s: float) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self.address)
        try:
            connection.sock = self._client.open_socket()
        except CliError as error:
            raise NotDoneError(f"not connected: {error.__cause__}") from error
        connection.sock.settimeout(timeout_s)
        return connection


class Servers:
    """The agents that a workload sends requests to. Implements workers.Nodes."""

    def __init__(self, call: Call, addresses: Mapping[str, str]) -> None:
        """`addresses` maps server names to addresses. If it is empty, use the agent at -address."""
        self._settings = call.client.settings
        self._addresses = addresses or {call.client.host: self._settings.address}
        self.names: Sequence[str] = sorted(self._addresses)

    def client(self, name: str, timeout_s: float) -> NodeClient:
        """Return a new client for one server."""
        settings = self._settings._replace(address=self._addresses[name])
        return _ServerClient(name, Client(settings), timeout_s)


def refusals(call: Call, settings: Settings) -> list[str]:
    """Dry-run every node fault in the schedule and return the reasons for any rejections."""
    reasons = []
    for name in settings.faults:
        fault = parse_fault(name)
        lengths = [step.end_s - step.start_s for step in settings.all_steps if step.nemesis == name]
        if fault is None or not lengths:
            continue
        try:
            for length_s in {min(lengths), max(lengths)}:
                FaultApi(call.client.settings).check(fault, round(length_s * 1e9))
        except ApiError as error:
            # Older nodes do not support dry runs, so their rejection surfaces when the fault is due.
            if error.code in (400, 403):
                reasons.append(f"{name}: {error}")
        except CliError as error:
            reasons.append(f"{name}: {error}")
    return reasons


def with_cluster(call: Call, settings: Settings, seed: int) -> Settings:
    """Return the settings with the node fault commands and the workload added."""
    node_faults = [name for name, fault in settings.faults.items() if fault.own_timer]
    if not node_faults and not call.options.text("workload"):
        return settings
    _export_settings(call)
    servers = _reachable_servers(call)
    start = [*_PROGRAM, "operator", "fault", "-wait", *(f"-fallback={a}" for a in servers.values())]
    faults = {
        name: Fault(name, f"exec {shlex.join([*start, name])}", own_timer=True)
        for name in node_faults
    }
    settings = msgspec.structs.replace(settings, faults={**settings.faults, **faults})
    if call.options.text("workload"):
        return _with_workload(call, settings, Servers(call, servers), seed)
    return settings


def clean(call: Call) -> None:
    """Remove the workload data of the run specified by -clean."""
    run = call.options.text("clean")
    if not re.fullmatch(r"[0-9a-f]{8}", run):
        raise UsageError(f'-clean must be a run ID of 8 hexadecimal digits, not "{run[:80]}"')
    try:
        remove_written(Servers(call, {}), _workload(call, run))
    except TimeoutError as error:
        raise CliError(
            f"{error}. Check the token and the cluster, and run `nomadpy {shlex.join(_cleanup_command(call, run))}`"
        ) from error


def _cleanup_command(call: Call, run: str) -> list[str]:
    return ["chaos", "-workload", call.options.text("workload"), "-clean", run]


def _with_workload(call: Call, settings: Settings, servers: Servers, seed: int) -> Settings:
    run = SystemEntropy().uuid()[:8]
    workload = _workload(call, run)
    consistency = Consistency(workload, servers, seed, SystemClock())
    if reason := consistency.obstacle():
        raise CliError(
            f"Cannot run the {workload.name} workload: {reason}\n"
            "The token needs read, write, list, and destroy on the variables chaos/*. "
            "The jobs-set and blocking workloads also need access to jobs."
        )
    warn(
        f"The {workload.name} workload writes under {workload.prefix} through {', '.join(servers.names)}"
    )
    cleaning = shlex.join([*_PROGRAM, *_cleanup_command(call, run)])
    return msgspec.structs.replace(settings, consistency=consistency, cleaning=cleaning)


def _workload(call: Call, run: str) -> Workload:
    name = call.options.text("workload")
    if name not in API_WORKLOADS:
        raise UsageError(f'Unknown -workload "{name[:80]}". Use one of: {", ".join(API_WORKLOADS)}')
    stale = call.options.on("stale")
    return API_WORKLOADS[name](f"chaos/{run}", "stale" if stale else "default")


def _reachable_servers(call: Call) -> dict[str, str]:
    """Return the addresses of directly reachable servers, by name. There may be none behind a load balancer."""
    settings = call.client.settings
    try:
        advertised = FaultApi(settings).listed()["Servers"]
        peers = sorted(call.client.get("/v1/status/peers"))
    except ApiError:
        return {}
    scheme = "https" if settings.address.startswith("https:") else "http"
    reachable = {}
    for name, host_port in advertised.items():
        address = f"{scheme}://{host_port}"
        # Through a tunnel, the address may belong to another cluster, which must not receive the token.
        anonymous = Client(settings._replace(address=address, token=""), answer_s=5.0)
        try:
            if sorted(anonymous.get("/v1/status/peers")) == peers:
                reachable[name] = address
        except CliError:
            warn(f"Skipping {name}: no response from {address}")
    return reachable


def _export_settings(call: Call) -> None:
    """Point fault commands at the same agent. Use the environment, where other users cannot read the token."""
    if call.options.text("context"):
        for variable in (*_VARIABLES.values(), "NOMAD_SKIP_VERIFY"):
            os.environ.pop(variable, None)
        os.environ["NOMADPY_CONTEXT"] = call.options.text("context")
    for flag, variable in _VARIABLES.items():
        if call.options.text(flag):
            os.environ[variable] = call.options.text(flag)
    if call.options.on("tls-skip-verify"):
        os.environ["NOMAD_SKIP_VERIFY"] = "true"
