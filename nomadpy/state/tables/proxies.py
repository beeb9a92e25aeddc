"""The owners of proxy ports and host names.

Every node proxies every service, so a port or host name belongs to one service cluster-wide. Jobs that share a service must
define the same proxy.
"""

from collections.abc import Callable

from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.jobs.service import (
    Service,
    ServiceProxy,
)
from nomadpy.models.nodes.host_ports import host_names
from nomadpy.state.claim_index import HOST, keys, proxy_port_keys, service_keys
from nomadpy.state.reads import Reads

Claim = tuple[str, str]
"""What only one service can have: ("tcp port", "8080") or ("host name", "www.example.org")."""
MayRead = Callable[[str], bool]
"""Whether the caller may read the jobs of a namespace."""


def no_other_namespace(_namespace: str) -> bool:
    """The MayRead for messages whose reader is unknown."""
    return False


def job_named(namespace: str, job_id: str, own: str, may_read: MayRead) -> str:
    """Name a job in a message for the owner of a job in namespace `own`."""
    if namespace == own:
        return f'job "{job_id}"'
    if may_read(namespace):
        return f'job "{job_id}" in namespace "{namespace}"'
    return "a job in another namespace"


def claims_of(proxy: ServiceProxy) -> list[Claim]:
    """Return the ports and host names that a service claims on every node."""
    port = [(f"{proxy.protocol or 'tcp'} port", str(proxy.port))] if proxy.port else []
    return [*port, *(("host name", name.lower()) for name in proxy.host_names or ())]


def problems(reads: Reads, job: Job, may_read: MayRead = no_other_namespace) -> list[str]:
    """Return the conflicts of a job's proxy blocks with other proxy blocks. Part of the check in port_claims.py."""
    requested = proxied_services_of(job)
    if not requested:
        return []

    def named(owner: Job, service: Service) -> str:
        name = job_named(owner.namespace, owner.id, job.namespace, may_read)
        visible = owner.namespace == job.namespace or may_read(owner.namespace)
        return f'service "{service.name}" of {name}' if visible else name

    holders: dict[Claim, tuple[Job, Service]] = {}
    settings: dict[tuple[str, str], tuple[Job, Service]] = {}
    claims = proxy_port_keys(job) + keys(HOST, host_names(job)) + service_keys(job)
    others = reads.other_claimants(job, claims)
    messages: list[str] = []
    for owner in (*others, job):
        for service in proxied_services_of(owner):
            known = settings.setdefault((owner.namespace, service.name), (owner, service))
            if owner is job and known[1].proxy != service.proxy:
                messages.append(
                    f"{named(job, service)} has another proxy block than {named(*known)}: one service has one proxy, so write "
                    "the same in both, or give it another name"
                )
                continue
            for claim in claims_of(service.proxy) if service.proxy is not None else ():
                holder = holders.setdefault(claim, (owner, service))
                is_same_service = (holder[0].namespace, holder[1].name) == (
                    owner.namespace,
                    service.name,
                )
                if owner is job and not is_same_service:
                    messages.append(
                        f"{named(job, service)} claims the proxy's {' '.join(claim)}, which is already used by {named(*holder)}; choose another one"
                    )
    return messages
