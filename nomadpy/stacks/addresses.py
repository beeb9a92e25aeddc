"""List where a stack or a job can be reached from outside the cluster."""

import functools
import json
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.models.network.addresses import is_host_local
from nomadpy.models.network.middleware import REFUSE_ALL
from nomadpy.models.network.overlay import FORWARDED_ATTRIBUTE, NAT_ATTRIBUTE, PUBLIC_ATTRIBUTE
from nomadpy.models.stacks.ports import scheme_of
from nomadpy.stacks.requests import Row

if TYPE_CHECKING:
    from nomadpy.importers.jobs.stack import JobText, Stack


def addresses_of(client: Client, stack: Stack) -> list[tuple[str, str]]:
    """Return each job's URLs. A published port is open on every node, and is shown on one of them."""
    node = _published_address(client, [row for job in stack.jobs for row in _services(job.job)])
    urls = [(job.id, url) for job in stack.jobs for url in _urls(client, job, node)]
    return list(dict.fromkeys(urls))


def job_urls(client: Client, job: Row, namespace: str) -> list[str]:
    """Return a job's routes and proxy ports or, if it has none, the ports of its running allocations."""
    services = list(_services(job))
    node = _published_address(client, services)
    urls = [url for service in services for url in _service_urls(service, node)]
    urls += _tag_urls(client, job["ID"], namespace, services)
    return list(dict.fromkeys(urls or sorted(map(_port_url, _ports(client, job["ID"], namespace)))))


def web_port(jobs: list[Row]) -> tuple[str, str]:
    """Return the job and the port label that a browser would use, or two empty strings."""
    services = [(job["ID"], row) for job in jobs for row in _services(job)]
    routed = [pair for pair in services if pair[1].get("Ingress")]
    routed += [
        pair for pair in services if any(u.startswith("http") for u in _service_urls(pair[1], ""))
    ]
    return (routed[0][0], routed[0][1]["PortLabel"]) if routed else ("", "")


def _urls(client: Client, job: JobText, node: str) -> Iterator[str]:
    for service in _services(job.job):
        yield from _service_urls(service, node)
    # An import's dynamic ports are only for the proxy.
    is_job_file = job.submission is not None
    static = set() if is_job_file else _static_ports(job)
    for port in _ports(client, job.id, job.namespace) if is_job_file or static else ():
        if is_job_file or port["Value"] in static:
            yield _port_url(port)


def _services(job: Row) -> Iterator[Row]:
    for group in job["TaskGroups"]:
        for holder in (group, *(group.get("Tasks") or ())):
            yield from holder.get("Services") or ()


def _tag_urls(client: Client, job_id: str, namespace: str, services: list[Row]) -> Iterator[str]:
    """Yield the routes that the servers built from Traefik and Fabio tags."""
    tags = [tag for service in services for tag in service.get("Tags") or ()]
    if not any(tag.startswith(("traefik.", "urlprefix-")) for tag in tags):
        return
    has_tls = any(re.match(r"traefik\.http\.routers\.[^.]+\.tls(?!=false)", tag) for tag in tags)
    for route in readable(client, "/v1/ingress/routes", namespace=namespace or None) or ():
        if (
            job_id in route["Jobs"]
            and route["Source"] != "ingress"
            and route["Status"] != "blocked"
        ):
            for prefix in route["Prefixes"]:
                if not prefix.startswith("/"):
                    yield f"{'https' if has_tls else 'http'}://{prefix.removesuffix('/?')}"


def _ports(client: Client, job_id: str, namespace: str) -> Iterator[Row]:
    # As in Nomad, a job's own list of allocations never includes their resources.
    selected = f'JobID == {json.dumps(job_id, ensure_ascii=False)} and ClientStatus == "running"'
    query = {
        "namespace": namespace or None,
        "resources": True,
        "task_states": False,
        "filter": selected,
    }
    public = functools.cache(functools.partial(_public_address, client))
    for alloc in readable(client, "/v1/allocations", **query) or ():
        if alloc["DesiredStatus"] == "run":
            shared = (alloc.get("AllocatedResources") or {}).get("Shared") or {}
            is_bridge = any(row.get("Mode") == "bridge" for row in shared.get("Networks") or ())
            for port in shared.get("Ports") or ():
                node = alloc.get("NodeID", "")
                yield port | {"HostIP": public(node, port["HostIP"], on_every_address=is_bridge)}


def _public_address(client: Client, node_id: str, address: str, *, on_every_address: bool) -> str:
    """Return where users reach a port at one of a node's addresses."""
    if not node_id or is_host_local(address):
        return address
    attributes = (readable(client, f"/v1/node/{node_id}") or {}).get("Attributes") or {}
    if address != attributes.get("unique.network.ip-address"):
        return address
    public = (
        attributes.get(PUBLIC_ATTRIBUTE)
        if on_every_address or FORWARDED_ATTRIBUTE in attributes
        else ""
    )
    return str(public or attributes.get(NAT_ATTRIBUTE, address))


def _port_url(port: Row) -> str:
    return _url(port["HostIP"], port["Value"], str(port.get("To") or port["Value"]))


def _static_ports(job: JobText) -> set[int]:
    networks = (
        network for group in job.job["TaskGroups"] for network in group.get("Networks") or ()
    )
    return {port["Value"] for network in networks for port in network.get("ReservedPorts") or ()}


def _service_urls(service: Row, node: str) -> Iterator[str]:
    ingress = service.get("Ingress") or {}
    if all(block.get("Allow") != REFUSE_ALL.allow for block in ingress.get("Middleware") or ()):
        scheme = "http" if ingress.get("Redirect") is False else "https"
        for host in ingress.get("HostNames") or ():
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
    return f"{scheme or scheme_of(task_port)}://{host}:{port}"


def _published_address(client: Client, services: list[Row]) -> str:
    is_published = any((service.get("Proxy") or {}).get("Publish") for service in services)
    return _node_address(client) if is_published else ""


def _node_address(client: Client) -> str:
    """Prefer the host that the user already reaches, if it is a node."""
    api_host = urlsplit(client.locate().address).hostname or "127.0.0.1"
    try:
        nodes = client.get("/v1/nodes", doing="listing nodes") or []
    except ApiError as error:
        if error.code != 403:
            raise
        return api_host
    ready = {
        node["Address"]: node for node in nodes if node["Status"] == "ready" and node["Address"]
    }
    if not ready or api_host in ready or (len(nodes) == 1 and not client.settings.ssh):
        return api_host
    return _public_address(
        client, ready[min(ready)].get("ID", ""), min(ready), on_every_address=True
    )
