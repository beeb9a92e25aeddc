"""Reject the settings that would have no effect, where a job relies on them to limit what it does or who reaches it."""

from collections.abc import Iterator

from nomadpy.hcl.durations import go_quote
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import Consul
from nomadpy.models.network.service_tags import PRIVATE_PORTS_KEY

_MILLISECOND_NS = 1_000_000
_TO_GROUP = "move the network block to the group"
_MISPLACED_PRIVATE_PORTS = (
    f"{PRIVATE_PORTS_KEY} closes ports only in a group's meta block; move it there"
)


def ineffective_settings(job: Job) -> list[str]:
    """Return an error for each of those settings."""
    errors = [_MISPLACED_PRIVATE_PORTS] if PRIVATE_PORTS_KEY in (job.meta or ()) else []
    for group in job.task_groups or ():
        errors += [f"group {go_quote(group.name)}: {error}" for error in _in_group(group)]
    return errors


def _unsupported(setting: str, advice: str) -> str:
    return f"it sets {setting}, which is not supported; {advice}"


def _in_group(group: TaskGroup) -> Iterator[str]:
    for network in group.networks or ():
        yield from _in_network(network, "network")
    if group.consul is not None:
        yield from _in_consul(group.consul)
    if group.meta and PRIVATE_PORTS_KEY in group.meta:
        yield from _unknown_private_ports(group, group.meta[PRIVATE_PORTS_KEY].split())
    for task in group.tasks or ():
        yield from (f"task {go_quote(task.name)}: {error}" for error in _in_task(task))


def _in_task(task: Task) -> Iterator[str]:
    if task.schedule is not None:
        yield _unsupported("schedule", "the task would run all the time, so use a periodic job")
    if task.vault is not None and task.vault.policies:
        yield _unsupported(
            "vault policies",
            "they would not limit the task, so remove them. With a Vault, set role to a role "
            "in its JWT auth method that has these token_policies. For built-in secrets, grant access with "
            "`nomadpy acl policy apply -namespace NAMESPACE -job JOB NEW_POLICY FILE`",
        )
    if task.consul is not None:
        yield from _in_consul(task.consul)
    if task.meta and PRIVATE_PORTS_KEY in task.meta:
        yield _MISPLACED_PRIVATE_PORTS
    if 0 < task.kill_timeout < _MILLISECOND_NS:
        yield (
            f"kill_timeout = {task.kill_timeout} is in nanoseconds, so the task would be killed before it can save its "
            f'work; for seconds, write kill_timeout = "{task.kill_timeout}s"'
        )
    for network in (task.resources.networks if task.resources else None) or ():
        yield from _in_network(network, "resources.network")
        ports = (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
        if any(port.host_network not in ("", "default") for port in ports):
            yield _unsupported("resources.network.port.host_network", _TO_GROUP)
        if network.mode not in ("", "host"):
            yield _unsupported("resources.network.mode", _TO_GROUP)


def _in_network(network: NetworkResource, block: str) -> Iterator[str]:
    for name, value in (("device", network.device), ("cidr", network.cidr), ("ip", network.ip)):
        if value:
            yield _unsupported(
                f"{block}.{name}", "choose the address with host_network in a port of the group"
            )


def _in_consul(consul: Consul) -> Iterator[str]:
    for name, value in (("namespace", consul.namespace), ("partition", consul.partition)):
        if value not in ("", "default"):
            yield _unsupported(
                f"consul.{name}",
                "to keep names and keys apart, run the job in a namespace of its own",
            )


def _unknown_private_ports(group: TaskGroup, listed: list[str]) -> Iterator[str]:
    labels = {
        port.label
        for network in group.networks or ()
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
    }
    if unknown := set(listed) - labels:
        yield (
            f"{PRIVATE_PORTS_KEY} lists {min(unknown)[:60]!r}, which is not a port label of the group; "
            "list the labels of the ports to close, separated by spaces"
        )
