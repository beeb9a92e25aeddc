"""Start a real Consul or one of our agents on free ports, and send it requests."""

import contextlib
import http.client
import json
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.support.agent_process import AgentProcess
from tests.support.partners import partner

NODE = "node1"
MANAGEMENT = "6f3a1c52-8d1e-4b7a-9c55-0e2f7b1d4a90"


class Response(NamedTuple):
    """`headers` has lowercase names."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def text(self):
        return self.body.decode("utf-8", "backslashreplace")

    @property
    def json(self):
        assert "json" in self.headers.get("content-type", ""), (self.status, self.text)
        return json.loads(self.body)

    @property
    def index(self):
        return int(self.headers["x-consul-index"])


class ConsulClient:
    """Sends each request on a new connection, with the path exactly as given."""

    def __init__(self, port, host="127.0.0.1"):
        self.host, self.port = host, port
        self.address = f"{host}:{port}"

    def send(self, method, path, body=None, *, headers=None):
        """`body` is sent as it is if it is bytes or a string, and otherwise as JSON."""
        if body is not None and not isinstance(body, bytes):
            body = (body if isinstance(body, str) else json.dumps(body)).encode()
        connection = http.client.HTTPConnection(self.host, self.port, timeout=60)
        with contextlib.closing(connection):
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            response_headers = {name.lower(): value for name, value in response.getheaders()}
            return Response(response.status, response_headers, response.read())

    def get(self, path, **options):
        return self.send("GET", path, **options)

    def put(self, path, body=None, **options):
        return self.send("PUT", path, body, **options)

    def delete(self, path, **options):
        return self.send("DELETE", path, **options)


class DevAgent(NamedTuple):
    consul: ConsulClient
    nomad: ApiClient
    process: AgentProcess


@contextlib.contextmanager
def dev_agent(*, consul="", extra="", acl=False):
    """Run `nomadpy agent -dev`. `consul` goes inside its consul block. With `acl`, MANAGEMENT is the bootstrap token."""
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-consul-"))
    http_port, dns_port = free_ports(2)
    config = (
        f'name = "{NODE}"\nacl {{\n enabled = {json.dumps(acl)}\n}}\n{extra}\n'
        f"consul {{\n builtin = true\n http_port = {http_port}\n dns_port = {dns_port}\n{consul}\n}}\n"
    )
    try:
        with AgentProcess(directory, config, "-dev") as process:
            nomad = ApiClient(f"127.0.0.1:{process.http}", token=MANAGEMENT if acl else "")
            process.until(lambda: process.get("/v1/status/leader"), "a leader")
            if acl:
                nomad.put("/v1/acl/bootstrap", {"BootstrapSecret": MANAGEMENT})
            process.until(
                lambda: [node["Status"] for node in nomad.get("/v1/nodes")] == ["ready"],
                "a ready node",
            )
            try:
                yield DevAgent(ConsulClient(http_port), nomad, process)
            finally:
                process.process.terminate()
                process.exit_code()
    finally:
        end_processes_of(directory)
        remove_folder(directory)


@contextlib.contextmanager
def real_consul():
    """Run a real Consul development agent on loopback, and yield its client."""
    ports = dict(zip(("http", "serf_lan", "server"), free_ports(3), strict=True))
    config = {
        "node_name": NODE,
        "disable_update_check": True,
        "ports": {**ports, "dns": -1, "grpc": -1, "serf_wan": -1},
    }
    with tempfile.TemporaryDirectory(prefix="nomadpy-consul-") as directory:
        file = Path(directory, "consul.json")
        file.write_text(json.dumps(config))
        command = [partner("consul"), "agent", "-dev", "-bind", "127.0.0.1", "-config-file", file]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            client = ConsulClient(ports["http"])

            def is_ready():
                with contextlib.suppress(OSError):
                    # The agent adds its tagged addresses when it first syncs with the catalog.
                    return '"lan"' in client.get("/v1/health/service/consul?passing").text

            try:
                until(is_ready, seconds=60, what="Consul to register itself")
                yield client
            finally:
                process.kill()
