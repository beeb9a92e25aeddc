"""Derive the job that runs a one-off command from a service's job. Pure.

It is a child of that job, which gives it the service's variables, workload policies and network identity.
"""

import copy
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.models.jobs.shared_mounts import SHARED_KEY, lists_path
from nomadpy.models.jobs.stack_meta import OTHER_COMMAND_KEY
from nomadpy.models.nodes.host_volume import WRITER
from nomadpy.models.nodes.node import ATTACHED_TASKS, FEATURES_ATTRIBUTE
from nomadpy.stacks.requests import Row

_JOB_FIELDS = (
    "Region Namespace Priority Datacenters NodePool Constraints Affinities NetworkPolicy Meta "
    "ConsulNamespace VaultNamespace"
).split()
_GROUP_FIELDS = "Name Constraints Affinities EphemeralDisk Networks Meta Consul Disconnect".split()
_TASK_FIELDS = (
    "Name Driver User Config Constraints Affinities Env Resources Meta KillTimeout KillSignal "
    "Artifacts Vault Consul Templates VolumeMounts Secrets Identity Identities"
).split()
_ADDRESS_OPTIONS = "hostname network_aliases ipv4_address ipv6_address mac_address ports".split()


class Service(NamedTuple):
    """A deployed service: a task, with its group and job."""

    job: Row
    group: Row
    task: Row


class Overrides(NamedTuple):
    """How a one-off command differs from its service. entrypoint: None keeps the service's."""

    command: list[str]
    env: dict[str, str]
    entrypoint: list[str] | None = None
    user: str = ""
    work_dir: str = ""
    tty: bool = False
    stdin: bool = True
    read_only: bool = False


def one_off_job(service: Service, overrides: Overrides, run_id: str, allocs: list[Row]) -> Row:
    """Return a batch job that runs once and gets no traffic. allocs: the group's. Raises CliError."""
    job, group = _pick(service.job, _JOB_FIELDS), _pick(service.group, _GROUP_FIELDS)
    rules = [(f"attr.{FEATURES_ATTRIBUTE}", "set_contains", ATTACHED_TASKS)]
    if node_id := _data_node(service, allocs):
        rules.append(("node.unique.id", "=", node_id))
    group.setdefault("Constraints", []).extend(
        {"LTarget": f"${{{attribute}}}", "Operand": operator, "RTarget": value}
        for attribute, operator, value in rules
    )
    for network in group.get("Networks", ()):
        # With the service's hostname, the command would connect to itself instead of the service.
        ports = [*(network.get("DynamicPorts") or ()), *(network.get("ReservedPorts") or ())]
        dynamic = [{**port, "Value": 0} for port in ports]
        network.update(Hostname="", ReservedPorts=None, DynamicPorts=dynamic)
    group |= {
        "Count": 1,
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
        "Services": _upstream_services(service.group, run_id),
        "Volumes": {
            name: (_read_only(volume) if overrides.read_only else volume) | {"Sticky": False}
            for name, volume in _volumes(service).items()
        },
        "Tasks": [_task(service.task, overrides)],
    }
    if overrides.command or overrides.entrypoint is not None:
        job["Meta"] = job.get("Meta", {}) | {OTHER_COMMAND_KEY: "true"}
    parent = service.job["ID"]
    names = {"ID": f"{parent}/run-{run_id}", "ParentID": parent}
    return job | names | {"Type": "batch", "TaskGroups": [group]}


def exclusive_mounts(service: Service) -> list[str]:
    """Return the volumes and host paths that the service writes, unless they allow several writers."""
    return sorted(set(exclusive_paths(service).values()))


def exclusive_paths(service: Service) -> dict[str, str]:
    """Like `exclusive_mounts`, by container path."""
    meta = service.task.get("Meta")
    written = _written_paths(service).items()
    return {path: source for path, source in written if not lists_path(meta, SHARED_KEY, path)}


def _written_paths(service: Service) -> dict[str, str]:
    volumes = _volumes(service)
    sources = {}
    for mount in service.task.get("VolumeMounts") or ():
        volume = volumes[mount["Volume"]]
        is_written = not (mount["ReadOnly"] or volume["ReadOnly"])
        if is_written and not volume["AccessMode"].endswith("multi-writer"):
            sources[mount["Destination"]] = volume["Source"]
    config = service.task["Config"] or {}
    for bind in filter(_writes_host, config.get("volumes") or ()):
        source, _, rest = bind.partition(":")
        sources[rest.partition(":")[0]] = source
    return sources | {mount.get("target", ""): mount["source"] for mount in _written_mounts(config)}


def _pick(row: Row, fields: list[str]) -> Row:
    return {field: copy.deepcopy(row[field]) for field in fields if row.get(field) is not None}


def _volumes(service: Service) -> dict[str, Row]:
    mounts = service.task.get("VolumeMounts") or ()
    requests: dict[str, Row] = service.group.get("Volumes") or {}
    mounted = {mount["Volume"] for mount in mounts}
    # An unmounted volume can be what keeps the service on the node with its host paths.
    return {
        name: volume if name in mounted else _read_only(volume)
        for name, volume in requests.items()
        if name in mounted or volume["Type"] == "host"
    }


def _read_only(volume: Row) -> Row:
    # The default access mode of a read-only request is one that the volume may not offer.
    mode = volume["AccessMode"] or ("" if volume["ReadOnly"] else WRITER)
    return {**volume, "ReadOnly": True, "AccessMode": mode}


def _writes_host(bind: str) -> bool:
    return bind.startswith("/") and "ro" not in "".join(bind.split(":")[2:]).split(",")


def _written_mounts(config: Row) -> list[Row]:
    mounts = (*(config.get("mount") or ()), *(config.get("mounts") or ()))
    return [mount for mount in mounts if mount.get("source") and not mount.get("readonly")]


def _data_node(service: Service, allocs: list[Row]) -> str:
    """Return the first instance's node if other nodes could have different data under the same name, or ""."""
    volumes = _volumes(service).values()
    is_sticky = any(volume["Sticky"] for volume in volumes)
    if not volumes and not _written_paths(service):
        return ""
    # A stopped service's volume may have been moved since.
    candidates = [
        alloc
        for alloc in allocs
        if alloc["Name"].endswith("[0]")
        and (is_sticky or not volumes or alloc["ClientStatus"] in ("pending", "running"))
    ]
    if is_sticky and not candidates:
        raise CliError(
            f'Job "{service.job["ID"]}" has a sticky volume, but no allocation that shows which node '
            "has its data. Start the service first."
        )
    return max(candidates, key=lambda alloc: alloc["CreateIndex"])["NodeID"] if candidates else ""


def _upstream_services(group: Row, run_id: str) -> list[Row]:
    """Keep the group's upstreams, under a name that nothing connects to."""
    upstreams: list[Row] = []
    for service in group.get("Services") or ():
        sidecar = (service.get("Connect") or {}).get("SidecarService") or {}
        upstreams += (sidecar.get("Proxy") or {}).get("Upstreams") or ()
    connect = {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}
    return [{"Name": f"run-{run_id}", "Connect": connect}] if upstreams else []


def _task(original: Row, overrides: Overrides) -> Row:
    if original["Driver"] != "docker":
        raise CliError(
            f'One-off commands require the docker driver, but "{original["Name"]}" uses '
            f"{original['Driver']}. Use `nomadpy stack exec` instead."
        )
    task = _pick(original, _TASK_FIELDS)
    task["User"] = overrides.user or task.get("User", "")
    task["Env"] = task.get("Env", {}) | {k: _literal(v) for k, v in overrides.env.items()}
    for secret in task.get("Secrets", ()):
        secret.pop("ChangeMode", None)
    # A restart would end the session.
    for block in (*task.get("Templates", ()), *task.get("Identities", ()), task.get("Vault", {})):
        if block.get("ChangeMode"):
            block.update(ChangeMode="noop", ChangeSignal="")
            block.pop("ChangeScript", None)
    _override_config(task["Config"], overrides)
    if overrides.read_only:
        _mount_read_only(task)
    return task


def _override_config(config: Row, overrides: Overrides) -> None:
    # Proxies that watch Docker route by label.
    for option in (*_ADDRESS_OPTIONS, "labels"):
        config.pop(option, None)
    config.update(attach=True, tty=overrides.tty, interactive=overrides.stdin)
    if overrides.entrypoint is not None:
        config["entrypoint"] = [*map(_literal, overrides.entrypoint)] or [""]
    if overrides.command or overrides.entrypoint is not None:
        config.pop("command", None)
        config["args"] = [*map(_literal, overrides.command)]
    if overrides.work_dir:
        config["work_dir"] = _literal(overrides.work_dir)


def _mount_read_only(task: Row) -> None:
    config = task["Config"]
    config.pop("seed_volumes", None)
    config["volumes"] = [
        ":".join([*bind.split(":")[:2], "ro"]) if _writes_host(bind) else bind
        for bind in config.get("volumes") or ()
    ]
    for mount in _written_mounts(config):
        mount["readonly"] = True
    for mount in task.get("VolumeMounts", ()):
        mount["ReadOnly"] = True


def _literal(text: str) -> str:
    """Keep the client from interpolating the text."""
    return text.replace("${", "$${")
