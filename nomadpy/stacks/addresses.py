"""List where a stack can be reached from outside the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.importers.jobs.stack import JobText, Stack

Row = dict[str, Any]
_SCHEMES = {"443": "https", "8443": "https"} | dict.fromkeys(
    ("22", "25", "53", "1883", "3306", "5432", "5672", "6379", "9092", "11211", "27017"), "tcp"
)
"""By the port that the task listens on. Any other TCP port is assumed to be HTTP."""


def addresses_of(client: Client, stack: Stack) -> list[tuple[str, str]]:
    """Return each job's URLs. A published port is open on every node, and is shown on one of them."""
    node = _node_address(client)
    urls = [(job.id, url) for job in stack.jobs for url in _urls(client, job, node)]
    return list(dict.fromkeys(urls))


def _urls(client: Client, job: JobText, node: str) -> Iterator[str]:
    for group in job.job["TaskGroups"]:
        for holder in (group, *(group.get("Tasks") or ())):
            for service in holder.get("Services") or ():
                yield from _service_urls(service, node)
    path, scope = f"/v1/job/{escaped(job.id)}/allocations", {"namespace": job.namespace}
    imported = job.submission is None
    for alloc in client.get(path, {**scope, "resources": True}, doing="listing allocations") or ():
        if (alloc["DesiredStatus"], alloc["ClientStatus"]) != ("run", "running"):
            continue
        for port in ((alloc.get("AllocatedResources") or {}).get("Shared") or {}).get(
            "Ports"
        ) or ():
            # An import's dynamic ports are only for the proxy.
            if not imported or port["Value"] in _static_ports(job):
                yield _url(port["HostIP"], port["Value"], str(port.get("To") or port["Value"]))


def _static_ports(job: JobText) -> set[int]:
    networks = (
        network for group in job.job["TaskGroups"] for network in group.get("Networks") or ()
    )
    return {port["Value"] for network in networks for port in network.get("ReservedPorts") or ()}


def _service_urls(service: Row, node: str) -> Iterator[str]:
    if ingress := service.get("Ingress"):
        scheme = "http" if ingress.get("Redirect") is False else "https"
        for host in ingress["HostNames"]:
            yield from (
                f"{scheme}://{host}{path}"
                for path in ingress.get("Paths") or ingress.get("ExactPaths") or ["/"]
            )
    proxy = service.get("Proxy") or {}
    yield from (f"https://{host}/" for host in proxy.get("HostNames") or ())
    if port := proxy.get("Port"):
        host = node if proxy.get("Publish") else "127.0.0.1"
        task_port = str(service.get("PortLabel") or "").removeprefix("p")
        url = _url(host, port, task_port, "udp" if proxy.get("Protocol") == "udp" else "")
        yield url if proxy.get("Publish") else f"{url} (on any node)"


def _url(host: str, port: int, task_port: str, scheme: str = "") -> str:
    host = f"[{host}]" if ":" in host else host
    return f"{scheme or _SCHEMES.get(task_port, 'http')}://{host}:{port}"


def _node_address(client: Client) -> str:
    """Prefer the host that the user already reaches, if it is a node."""
    api_host = urlsplit(client.settings.address).hostname or "127.0.0.1"
    try:
        nodes = client.get("/v1/nodes", doing="listing nodes") or []
    except ApiError as error:
        if error.code != 403:
            raise
        return api_host
    ready = sorted(
        node["Address"] for node in nodes if node["Status"] == "ready" and node["Address"]
    )
    if client.settings.ssh and ready and api_host not in ready:
        return str(ready[0])
    return api_host if api_host in ready or len(nodes) == 1 or not ready else str(ready[0])
