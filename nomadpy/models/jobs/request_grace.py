"""How long a stopping allocation may go on serving the requests that it has already received."""

from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.service import Service
from nomadpy.models.network.ingress import has_routing_tags


def is_proxied(service: Service) -> bool:
    """Whether the nodes' ingress or proxies send traffic to a service."""
    return (
        service.proxy is not None or service.ingress is not None or has_routing_tags(service.tags)
    )


def request_grace_ns(group: TaskGroup) -> int:
    """Return the group's longest kill_timeout, or 0 if it has no proxied service."""
    tasks = group.tasks or ()
    services = (service for holder in (group, *tasks) for service in holder.services or ())
    if not any(map(is_proxied, services)):
        return 0
    return max((task.kill_timeout for task in tasks), default=0)


def before_signal_ns(group: TaskGroup) -> int:
    """Return the longest time from the group's deregistration until its tasks start to stop."""
    return max(group.shutdown_delay or 0, request_grace_ns(group))
