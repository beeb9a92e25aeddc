"""Find the built-in safeguards that stop a job, and the line that grants each exception. Pure."""

import shlex
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from nomadpy.config.cluster_defaults import SAFEGUARDS, render
from nomadpy.jobspec.docker_needs import LOG_DRIVERS, SECURITY_OPTS, needs_of
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.nodes.host_ports import proxy_ports, static_ports
from nomadpy.server.workloads.job_admission.namespace_rules import FIRST_UNPRIVILEGED_PORT
from nomadpy.state.tables.service_blocks import service_blocks

_SAFEGUARDS = {safeguard.path[-1]: safeguard for safeguard in SAFEGUARDS}
_SANDBOXES = ("exec", "java", "qemu")
_ALWAYS_ALLOWED_NETWORKS = ("", "default", "bridge", "none", "host")


class Needed(NamedTuple):
    """cause: what the job does. fix: where to add which line."""

    cause: str
    fix: str

    def __str__(self) -> str:
        return f"{self.cause}. {self.fix}"


def needed_exceptions(job: Job) -> list[Needed]:
    """Return the exceptions that a job needs in a cluster with the default settings. Runtime references are not judged."""
    needed = list(_of_job(job))
    for group in job.task_groups or ():
        for task in group.tasks or ():
            needed += _of_artifacts(task)
            if task.driver in _SANDBOXES:
                needed += _of_sandbox(task)
            elif task.driver == "docker":
                needed += _of_container(task.config or {})
    return list(dict.fromkeys(needed))


def _on_clients(cause: str, **values: Any) -> Needed:
    """values: by the setting's last name. None lifts the safeguard."""
    settings = {
        _SAFEGUARDS[name].name: _SAFEGUARDS[name].relaxed if value is None else value
        for name, value in values.items()
    }
    return Needed(cause, f"Add to its clients' configuration: {' '.join(render(settings).split())}")


def _of_job(job: Job) -> Iterator[Needed]:
    ports = {*static_ports(job), *(port for _, port in proxy_ports(job))}
    if (
        job.namespace not in ("", DEFAULT_NAMESPACE)
        and min(ports, default=FIRST_UNPRIVILEGED_PORT) < FIRST_UNPRIVILEGED_PORT
    ):
        low = [str(port) for port in sorted(ports) if port < FIRST_UNPRIVILEGED_PORT]
        allowed = ",".join((*low, f"{FIRST_UNPRIVILEGED_PORT}-65535"))
        command = shlex.join(("nomadpy", "namespace", "apply", "-ports", allowed, job.namespace))
        yield Needed(f"It claims a port below {FIRST_UNPRIVILEGED_PORT}", f"Run: {command}")
    for group in job.task_groups or ():
        for _, service in service_blocks(group):
            if (service.proxy or service.ingress) and _is_loopback(service.address):
                cause = "It publishes a loopback address"
                yield _on_clients(cause, **{"proxy.deny_local": None})


def _of_artifacts(task: Task) -> Iterator[Needed]:
    for artifact in task.artifacts or ():
        source = (artifact.getter_source or "").removeprefix("git::")
        has_key = "sshkey" in (artifact.getter_options or {}) or "sshkey=" in source
        if source.startswith(("git@", "ssh://")) and not has_key:
            cause = "It clones with the agent's SSH keys"
            yield _on_clients(cause, **{"artifacts.isolate_git": None})
        if _is_loopback(_host_of(source)):
            yield _on_clients("It downloads from the host itself", **{"artifacts.deny": None})


def _of_sandbox(task: Task) -> Iterator[Needed]:
    config = task.config or {}
    if task.user in ("root", "0"):
        yield _on_clients("It runs as root", denied_host_uids=None, denied_host_gids=None)
    elif {"setuid", "setgid", "all"} & {
        str(name).lower().removeprefix("cap_") for name in config.get("cap_add") or ()
    }:
        yield _on_clients(
            "It switches users", denied_host_uids=None, denied_host_gids=None, dynamic_users=None
        )
    if "host" in (config.get("pid_mode"), config.get("ipc_mode")):
        modes = {kind: ["host"] for kind in ("pid", "ipc") if config.get(f"{kind}_mode") == "host"}
        yield _on_clients("It joins the host's PID or IPC namespace", allowed_modes=modes)


def _of_container(config: dict[str, Any]) -> Iterator[Needed]:
    mode = str(config.get("network_mode") or "")
    is_sibling = mode.startswith("container:") and mode.endswith("-${NOMAD_ALLOC_ID}")
    has_address = any(map(config.get, ("mac_address", "ipv4_address", "ipv6_address")))
    if mode != "host" and (has_address or not (is_sibling or mode in _ALWAYS_ALLOWED_NETWORKS)):
        network = "*" if "${" in mode else mode or "bridge"
        yield _on_clients(f'It uses the Docker network "{network}"', network=["host", network])
    if config.get("load"):
        yield _on_clients("It loads an image from an archive", allow_image_load=None)
    for need in needs_of(config):
        if need.attribute in (LOG_DRIVERS, SECURITY_OPTS):
            name = need.attribute.rpartition(".")[2]
            if need.value not in (allowed := _SAFEGUARDS[name].value):
                yield _on_clients(f"It uses {need.what}", **{name: [*allowed, need.value]})


def _host_of(source: str) -> str:
    try:
        return urlsplit(f"//{source.partition('://')[2] or source}").hostname or ""
    except ValueError:
        return ""


def _is_loopback(host: str) -> bool:
    address = destination_of(host)
    return host == "localhost" or (address is not None and address.is_loopback)
