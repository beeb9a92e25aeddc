"""`nomadpy demo`: runs three servers, three clients, a small shop, and the web UI on this machine until Ctrl-C."""

import contextlib
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.demo import application
from nomadpy.demo.application import Ports
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import HOST, Daemon, LocalCluster, free_ports, is_free
from nomadpy.demo.forked import import_daemon
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from nomadpy.demo.temporary import folder_of_demo, stop_jobs, until_interrupted
from nomadpy.runtime.clock import SystemClock

USUAL_HTTP = 4646
INSTANCES = 3
"""The count in shop/jobs/web.hcl."""
_ACCESS_CONTROL = "acl {\n  enabled = true\n}\n"
# Tasks listen on loopback and HAProxy is off, so the demo is not exposed to other machines.
_LOOPBACK_CONFIG = (
    'client {\n  network_interface = "lo"\n  options {\n    "ingress.haproxy" = "off"\n  }\n}\n'
)


class Demo(NamedTuple):
    """A running demo. `address` is the URL of the API and the UI, and `token` is a management token."""

    address: str
    token: str
    ports: Ports
    cluster: LocalCluster


@contextlib.contextmanager
def running_demo(*, forked: bool = False) -> Iterator[Demo]:
    """Run the demo for a script. It yields once every job is up, and removes everything on exit.

    `forked` starts the agents faster if this process has no other threads. Raises ApiError, RuntimeError
    and TimeoutError if the demo does not start.
    """
    with contextlib.ExitStack() as cleanup:
        directory = Path(tempfile.mkdtemp(prefix="nomadpy-demo-"))
        cleanup.callback(remove_folder, directory)
        cleanup.callback(end_processes_of, directory)
        cluster = cleanup.enter_context(_new_cluster(directory, forked=forked))
        cleanup.callback(stop_jobs, cluster)
        _start_cluster(cluster)
        api, ports = cluster.api(cluster.clients[0]), _proxy_ports()
        application.start_storefront(api, ports)
        application.start_other_jobs(api, ports)
        application.wait_for_all_jobs(api)
        yield Demo(f"http://{api.address}", cluster.token, ports, cluster)


def web_service(port: int) -> dict[str, Any]:
    """Return a web server job that each node's proxy exposes on the same port."""
    job: dict[str, Any] = application.registration("web", Ports(web=port))["Job"]
    return job


def show(*, once: bool = False) -> int:
    """Run the cluster, print next steps, and return the exit code. With `once`, exit right after printing them."""
    os.umask(0o077)
    clock = SystemClock()
    started_at = clock.monotonic()

    def report(text: str) -> None:
        print(f"[{clock.monotonic() - started_at:4.1f} s] {text}", flush=True)

    with folder_of_demo() as (directory, outcome):
        report("Starting 3 servers and 3 clients with TLS certificates")
        cluster = _new_cluster(directory, forked=True)
        with until_interrupted(cluster):
            leader = _start_cluster(cluster)
            report(f"The cluster is up. Starting a web service with {INSTANCES} instances")
            api, ports = cluster.api(cluster.clients[0]), _proxy_ports()
            application.start_storefront(api, ports)
            report("Ready\n")
            print(_next_steps(cluster, api, ports.web, leader.pid), flush=True)
            if not once:
                application.start_other_jobs(api, ports)
                signal.pause()
    if once and not outcome.failed:
        print("Stopped the demo and removed its files.", flush=True)
    return 1 if outcome.failed else 0


def _new_cluster(directory: Path, *, forked: bool) -> LocalCluster:
    if forked:
        import_daemon()
    return LocalCluster(
        directory,
        plain_http=USUAL_HTTP if is_free(USUAL_HTTP) else free_ports(1)[0],
        forked=forked,
        server_extra=_ACCESS_CONTROL,
        client_extra=_ACCESS_CONTROL + _LOOPBACK_CONFIG,
    )


def _start_cluster(cluster: LocalCluster) -> Daemon:
    """Start the agents, bootstrap ACLs, and return the leader."""
    cluster.prepare()
    cluster.start()
    leader = cluster.wait_leader(seconds=application.TIMEOUT_S)
    api = cluster.api(cluster.servers[0])
    token = until(lambda: api.put("/v1/acl/bootstrap"), seconds=20, what="the bootstrap token")
    cluster.token = token["SecretID"]
    # With its CA, the cluster issues the ingress route's certificate.
    files = {"Certificate": "nomad-agent-ca.pem", "Key": "nomad-agent-ca-key.pem"}
    ca = {field: (cluster.certificates / name).read_text("ascii") for field, name in files.items()}
    api.token = cluster.token
    until(lambda: api.put("/v1/cluster/authority", ca) or True, seconds=20, what="the stored CA")
    cluster.wait_nodes(len(cluster.clients), seconds=application.TIMEOUT_S)
    return leader


def _proxy_ports() -> Ports:
    """Return the default ports, replacing any that are in use."""
    choices = zip(Ports(), free_ports(len(Ports())), strict=True)
    return Ports(*(default if is_free(default) else spare for default, spare in choices))


def _next_steps(cluster: LocalCluster, api: ApiClient, port: int, leader: int) -> str:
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
        "The rest of the shop starts next: an API, a cache, a worker, two batch jobs, and simulated traffic.\n\n"
        "In another terminal:\n"
        f"{exports}\n"
        "  nomadpy job status web\n"
        "  nomadpy job scale web 6\n"
        "  nomadpy job dispatch -meta email=you@example.com send-invoice\n"
        "  nomadpy top\n"
        f"  kill -9 {leader}    # kill the leader; another server takes over and the service stays up\n\n"
        "Press Ctrl-C to stop the demo and remove its files."
    )
