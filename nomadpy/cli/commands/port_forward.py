"""The `port-forward` command, which reaches a private service through the API."""

import contextlib
import os
import re
import socket
import struct
import threading
from typing import TYPE_CHECKING, Any, NamedTuple

from nomadpy.api_client.client import Client, Settings, escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.instances import job_instances
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.output import say, short, warn
from nomadpy.models.network.service_tags import ELECTED_TAG

if TYPE_CHECKING:
    from nomadpy.api_client.port_forward import PortForward

MAX_CONNECTIONS = 64
_REQUEST_S = 30.0
_Row = dict[str, Any]


class _Instance(NamedTuple):
    """port: a label or a number. number: the port that users know it by, or 0 for a dynamic one."""

    alloc_id: str
    port: str
    number: int


@command(
    "port-forward [options] <service> [[<local-port>:]<port>]",
    "Forward a TCP port on 127.0.0.1 to a service or job until you press Ctrl-C. A Compose service is named "
    "STACK-SERVICE. The port is a number or a label, and defaults to the service's port. Local port 0 picks a free one.\n\n"
    "This requires the same permissions as `alloc exec`, and reaches only the allocation's own ports. "
    "New connections go to an instance that passes its checks, so they follow a database's primary.",
    operands=(1, 2),
    examples=("nomadpy port-forward shop-db 5432", "nomadpy port-forward web 8080:http"),
)
def port_forward(call: Call) -> int:
    """Forward a local port."""
    return forward(call, call.operand(), call.operand(1))


def forward(call: Call, name: str, ports: str, *, browse: bool = False) -> int:
    """Forward until the user interrupts. browse: use a free port by default, and open it in a browser."""
    match = re.fullmatch(r"(?:(\d{1,5}):)?([\w.-]*)", ports, re.ASCII)
    if match is None or int(match[1] or 0) > 65535:
        raise UsageError(f'Invalid port "{ports}". Use PORT or LOCAL_PORT:PORT')
    if call.client.settings.namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    forwarder = _Forwarder(call.client.settings, name, match[2])
    instance, probe = forwarder.open()
    probe.close()
    default_port = instance.number if instance.number >= 1024 and not browse else 0
    local_port = int(match[1] or default_port)
    try:
        listener = socket.create_server(("127.0.0.1", local_port))
    except OSError as error:
        raise CliError(
            f"Cannot listen on 127.0.0.1:{local_port}: {os.strerror(error.errno or 0)}. "
            f"To use a free port, specify 0:{instance.port}"
        ) from error
    with listener, contextlib.suppress(KeyboardInterrupt):
        say(
            f"Forwarding 127.0.0.1:{listener.getsockname()[1]} to port {instance.port} of {name} "
            f"(allocation {short(instance.alloc_id)}). Press Ctrl-C to stop."
        )
        warn("Any user of this machine can connect to that port.")
        if browse:
            from nomadpy.cli.commands.acl.login_callback import open_browser

            say(url := f"http://localhost:{listener.getsockname()[1]}/")
            # Starting a browser can block until it has loaded the page.
            threading.Thread(target=open_browser, args=(url,), daemon=True).start()
        forwarder.serve(listener)
    return 0


class _Forwarder:
    """Keeps using one instance for as long as it passes its checks, because clients expect the same state on every connection."""

    def __init__(self, settings: Settings, name: str, port: str) -> None:
        self._settings, self._name, self._port = settings, name, port
        self._alloc_id = ""
        self._slots = threading.Semaphore(MAX_CONNECTIONS)

    def open(self) -> tuple[_Instance, PortForward]:
        from nomadpy.api_client.port_forward import PortForward

        with contextlib.closing(Client(self._settings, answer_s=_REQUEST_S)) as client:
            instance = self._find(client)
        if self._alloc_id not in ("", instance.alloc_id):
            say(f"Now forwarding to allocation {short(instance.alloc_id)}")
        self._alloc_id = instance.alloc_id
        try:
            return instance, PortForward(client, instance.alloc_id, instance.port)
        except OSError as error:
            raise CliError(f"Error forwarding: {error}. Check the allocation's node.") from error

    def serve(self, listener: socket.socket) -> None:
        while True:
            if not self._slots.acquire(blocking=False):
                warn(f"{MAX_CONNECTIONS} connections are open. New ones wait until one closes.")
                self._slots.acquire()
            threading.Thread(target=self._relay, args=listener.accept()[:1], daemon=True).start()

    def _relay(self, local: socket.socket) -> None:
        try:
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with contextlib.closing(self.open()[1]) as remote:
                remote.relay(local)
        except (CliError, OSError) as error:
            warn(
                str(error) if isinstance(error, CliError) else f"A connection ended early: {error}"
            )
            # A reset keeps the client from mistaking a partial response for a complete one.
            with contextlib.suppress(OSError):
                local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        finally:
            local.close()
            self._slots.release()

    def _find(self, client: Client) -> _Instance:
        rows = client.get(f"/v1/service/{escaped(self._name)}", doing="looking up the service")
        registrations = {row["AllocID"]: row for row in rows or () if row.get("AllocID")}
        allocs = [
            alloc
            for job_id in sorted({row["JobID"] for row in registrations.values()} or {self._name})
            for alloc in job_instances(client, job_id)
            if (alloc["ClientStatus"], alloc["DesiredStatus"]) == ("running", "run")
            and (not registrations or alloc["ID"] in registrations)
        ]
        if not allocs:
            raise CliError(
                f'No service or job named "{self._name}" is running in this namespace. See: nomadpy service list'
            )
        if not registrations and len({alloc["TaskGroup"] for alloc in allocs}) > 1:
            raise CliError(
                f'Job "{self._name}" has several groups. Name one of its services instead.'
            )
        alloc_id = self._choose(allocs, registrations)
        alloc = client.get(f"/v1/allocation/{alloc_id}", doing="reading the allocation")
        ports = alloc["AllocatedResources"]["Shared"].get("Ports") or []
        port = self._port or self._default_port(ports, registrations.get(alloc_id, {}))
        numbers = {mapping["Label"]: mapping.get("To", 0) for mapping in ports}
        return _Instance(alloc_id, port, numbers.get(port, int(port) if port.isdigit() else 0))

    def _choose(self, allocs: list[_Row], registrations: dict[str, _Row]) -> str:
        passing = [row for row in allocs if not registrations.get(row["ID"], {}).get("Status")]
        if not passing:
            problem = f'No instance of "{self._name}" passes its checks'
            # A connection to a replica would stay read-only after the failover.
            if any(ELECTED_TAG in (row.get("Tags") or ()) for row in registrations.values()):
                raise CliError(f"{problem}. It may be failing over, so retry in a few seconds.")
            if not self._alloc_id:
                warn(f"Warning: {problem}.")
        chosen = min(passing or allocs, key=lambda row: (row["ID"] != self._alloc_id, row["Name"]))
        return str(chosen["ID"])

    def _default_port(self, ports: list[_Row], registration: _Row) -> str:
        if number := registration.get("Port"):
            return str(next((row["Label"] for row in ports if row.get("Value") == number), number))
        if len(ports) == 1:
            return str(ports[0]["Label"])
        choices = ", ".join(row["Label"] for row in ports) or "the number that it listens on"
        raise CliError(f'Specify a port after "{self._name}": {choices}.')
