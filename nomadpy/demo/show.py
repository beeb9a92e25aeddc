"""`nomadpy demo`: runs three servers, three clients, a web service, and the web UI on this machine until Ctrl-C."""

from __future__ import annotations

import os
import signal
import sys
import urllib.request
from typing import Any

from nomadpy.demo.client import ApiClient, ApiError, until
from nomadpy.demo.cluster import HOST, LocalCluster, free_ports, is_free
from nomadpy.demo.forked import import_daemon
from nomadpy.demo.temporary import folder_of_demo, until_interrupted
from nomadpy.runtime.clock import SystemClock

USUAL_HTTP = 4646
USUAL_PROXY = 8080
INSTANCES = 3
_S = 1_000_000_000
_ACCESS_CONTROL = "acl {\n  enabled = true\n}\n"
# Tasks listen on loopback, so the demo is not exposed to other machines.
_ONLY_HERE = 'client {\n  network_interface = "lo"\n}\n'
_SERVE = (
    "mkdir -p local/www && cd local/www && "
    'echo "Hello from instance $NOMAD_ALLOC_INDEX of $NOMAD_JOB_NAME" > index.html && '
    f'exec "{sys.executable}" -m http.server --bind {HOST} "$NOMAD_PORT_http"'
)


def web_service(port: int) -> dict[str, Any]:
    """Return a web server job that each node's proxy exposes on the same port."""
    check = {"Type": "http", "Path": "/", "Interval": _S, "Timeout": _S}
    service = {"Name": "web", "PortLabel": "http", "Proxy": {"Port": port}, "Checks": [check]}
    task = {
        "Name": "server",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", _SERVE]},
        "KillTimeout": 2 * _S,
        "Resources": {"CPU": 50, "MemoryMB": 32},
    }
    group = {
        "Name": "web",
        "Count": INSTANCES,
        "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
        "Services": [service],
        "Tasks": [task],
        "Update": {"MinHealthyTime": _S // 2, "MaxParallel": 1, "AutoRevert": True},
    }
    return {"ID": "web", "Name": "web", "Type": "service", "TaskGroups": [group]}


def show(*, once: bool = False) -> int:
    """Run the cluster, print next steps, and return the exit code. With `once`, exit right after printing them."""
    os.umask(0o077)
    clock = SystemClock()
    began = clock.monotonic()

    def say(text: str) -> None:
        print(f"[{clock.monotonic() - began:4.1f} s] {text}", flush=True)

    http = USUAL_HTTP if is_free(USUAL_HTTP) else free_ports(1)[0]
    port = USUAL_PROXY if is_free(USUAL_PROXY) else free_ports(1)[0]
    with folder_of_demo() as (folder, outcome):
        say("Starting 3 servers and 3 clients with TLS certificates")
        import_daemon()
        cluster = LocalCluster(
            folder,
            plain_http=http,
            forked=True,
            server_extra=_ACCESS_CONTROL,
            client_extra=_ACCESS_CONTROL + _ONLY_HERE,
        )
        with until_interrupted(cluster):
            cluster.prepare()
            cluster.start()
            leader = cluster.wait_leader()
            api = cluster.api(cluster.servers[0])
            cluster.token = until(lambda: _first_token(api), seconds=20, what="the bootstrap token")
            cluster.wait_nodes(len(cluster.clients))
            say("The cluster is up. Starting a web service with 3 instances")
            api = cluster.api(cluster.clients[0])
            api.put("/v1/jobs", {"Job": web_service(port)})
            until(lambda: _answers(port), seconds=60, what="a response from the web service")
            until(lambda: _healthy(api), seconds=60, what="3 healthy instances")
            say("Ready\n")
            print(_farewell(cluster, api, port, leader.pid), flush=True)
            if not once:
                signal.pause()
    if once and not outcome.failed:
        print("Stopped the demo and removed its files.", flush=True)
    return 1 if outcome.failed else 0


def _first_token(api: ApiClient) -> str:
    return str(api.put("/v1/acl/bootstrap")["SecretID"])


def _answers(port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://{HOST}:{port}/", timeout=10) as answer:
            return bool(answer.read())
    except OSError:
        return False


def _healthy(api: ApiClient) -> bool:
    found = api.get("/v1/job/web/deployment")
    if found["Status"] == "failed":
        raise ApiError(f"the web service did not start: {found['StatusDescription']}")
    return bool(found["Status"] == "successful")


def _farewell(cluster: LocalCluster, api: ApiClient, port: int, leader: int) -> str:
    """Describe the running demo and suggest commands to try."""
    ticket = api.put("/v1/acl/token/onetime")["OneTimeToken"]["OneTimeSecretID"]
    address = f"http://{cluster.clients[0].http}"
    needed = {
        name: value
        for name, value in cluster.environment(cluster.clients[0]).items()
        if (name, value) != ("NOMAD_ADDR", f"http://{HOST}:{USUAL_HTTP}")
    }
    exports = "\n".join(f"  export {name}={value}" for name, value in needed.items())
    return (
        f"Web UI       {address}/ui/?ott={ticket}\n"
        "             (one-time sign-in link, valid for 10 minutes)\n"
        f"Web service  http://{HOST}:{port}/   (load balanced across its instances)\n\n"
        "In another terminal:\n"
        f"{exports}\n"
        "  nomadpy job status web\n"
        "  nomadpy job scale web 6\n"
        "  nomadpy top\n"
        f"  kill -9 {leader}    # kill the leader; another server takes over and the service stays up\n\n"
        "Press Ctrl-C to stop the demo and remove its files."
    )
