"""Convert an ECS task definition to a group."""

import re
from graphlib import CycleError, TopologicalSorter
from typing import Any

from nomadpy.importers.check_delay import capped_delay_s
from nomadpy.importers.docker import (
    NEEDS_VOLUMES,
    grace_period,
    health_command,
    health_grace_s,
    privileged,
)
from nomadpy.importers.model import (
    ARCHITECTURES,
    MIB,
    Check,
    Container,
    Group,
    Mount,
    Restart,
    Rule,
    Secret,
    slug,
)
from nomadpy.importers.source import Field
from nomadpy.importers.start_order import held_back, late_start

_STATUS = "taskDefinitionArn revision status requiresAttributes compatibilities registeredAt registeredBy".split()
_NETWORKS = {"bridge": "bridge", "awsvpc": "bridge", "host": "host", "none": "none"}
_PROVIDED = re.compile(r"\$\{?((?:ECS|AWS)_\w+)")
_UNITS_PER_CORE = 1024


def read_task(task: Field) -> Group:
    """The containers share one network in every mode, as with awsvpc."""
    task.ignore(*_STATUS)
    group = Group(
        slug(task["family"].required()), network=task["networkMode"].choice(_NETWORKS, "bridge")
    )
    specs = {spec["name"].required(): spec for spec in task["containerDefinitions"]}
    if not specs or len(specs) < len(list(task["containerDefinitions"])):
        raise task["containerDefinitions"].error("must have unique container names")
    containers = {name: _container(spec, task) for name, spec in specs.items()}
    for spec in specs.values():
        _ports(spec, group, own_address=task["networkMode"].text().lower() == "awsvpc")
        group.own_names += [link.rpartition(":")[2] for link in spec["links"].texts()]
    for name, spec in specs.items():
        for source in spec["volumesFrom"]:
            mounts = containers[_known(source["sourceContainer"], specs)].mounts
            read_only = source["readOnly"].flag()
            containers[name].mounts += [
                mount._replace(read_only=read_only or mount.read_only) for mount in mounts
            ]
            source.blocks(
                "the container's mount points are shared, but volumes declared by its image are not"
            )
    _resources(task, specs, containers)
    group.containers = _in_order(specs, containers)
    group.disk_mb = task["ephemeralStorage"]["sizeInGiB"].integer() * 1024
    group.meta = {tag["key"].required(): tag["value"].text() for tag in task["tags"]}
    task["runtimePlatform"].accept(operatingSystemFamily="LINUX")
    if machine := task["runtimePlatform"]["cpuArchitecture"].text().lower():
        group.rules.append(Rule("attr.cpu.arch", "=", ARCHITECTURES.get(machine, machine)))
    return group


def _known(name: Field, specs: dict[str, Field]) -> str:
    if name.text() not in specs:
        raise name.invalid("the name of a container in the task")
    return name.text()


def _container(spec: Field, task: Field) -> Container:
    container = Container(
        slug(spec["name"].text()),
        image=spec["image"].required(),
        entrypoint=[arg.text() for arg in spec["entryPoint"]],
        args=[arg.text() for arg in spec["command"]],
        env={
            variable["name"].required(): variable["value"].text()
            for variable in spec["environment"]
        },
        user=spec["user"].text(),
        work_dir=spec["workingDirectory"].text(),
        options=_options(spec),
        stop_wait_s=grace_period(spec["stopTimeout"], 30),
        mounts=[_mount(mount, task) for mount in spec["mountPoints"]],
    )
    for secret in spec["secrets"]:
        container.env[secret["name"].required()] = container.reveal(
            _secret(secret, container.name, task)
        )
    for requirement in spec["resourceRequirements"]:
        if requirement["type"].text() == "GPU":
            container.gpus = requirement["value"].integer()
    health = spec["healthCheck"]
    if command := health_command(health["command"]):
        interval_s = health["interval"].integer(30)
        check = Check(
            "script",
            command=command,
            interval_s=interval_s,
            timeout_s=health["timeout"].integer(5),
            grace_s=health_grace_s(health["startPeriod"].integer(), interval_s),
            failures=health["retries"].integer(3),
        )
        check.start_period_s = capped_delay_s(check.grace_s, health)
        container.checks.append(check)
    used = _PROVIDED.findall(" ".join((*container.entrypoint, *container.args, *command)))
    if unset := sorted(set(used) - set(container.env)):
        spec.differs(f"its command uses variables that are not set: {', '.join(unset)}")
    return container


def _secret(entry: Field, container: str, task: Field) -> Secret:
    """Name the secret after its variable, adding the container name if the variable has several sources."""
    name = entry["name"].required()
    entries = [secret for spec in task["containerDefinitions"] for secret in spec["secrets"]]
    sources = {
        secret["valueFrom"].required() for secret in entries if secret["name"].text() == name
    }
    return Secret(name if len(sources) == 1 else f"{container}_{name}")


def _options(spec: Field) -> dict[str, Any]:
    linux = spec["linuxParameters"]
    return {
        "privileged": privileged(spec["privileged"]),
        "readonly_rootfs": spec["readonlyRootFilesystem"].flag(),
        "interactive": spec["interactive"].flag(),
        "tty": spec["pseudoTerminal"].flag(),
        "labels": spec["dockerLabels"].mapping(),
        "dns_servers": spec["dnsServers"].texts(),
        "dns_search_domains": spec["dnsSearchDomains"].texts(),
        "security_opt": spec["dockerSecurityOptions"].texts(),
        "extra_hosts": [
            f"{host['hostname'].required()}:{host['ipAddress'].required()}"
            for host in spec["extraHosts"]
        ],
        "sysctl": {
            sysctl["namespace"].required(): sysctl["value"].text()
            for sysctl in spec["systemControls"]
        },
        "ulimit": {
            limit["name"].required(): ":".join(
                str(limit[key].integer(least=-1)) for key in ("softLimit", "hardLimit")
            )
            for limit in spec["ulimits"]
        },
        "init": linux["initProcessEnabled"].flag(),
        "cap_add": linux["capabilities"]["add"].texts(),
        "cap_drop": linux["capabilities"]["drop"].texts(),
        "shm_size": linux["sharedMemorySize"].integer() * MIB,
        "tmpfs": [
            f"{mount['containerPath'].required()}:size={mount['size'].integer()}m"
            for mount in linux["tmpfs"]
        ],
        # ECS ignores the image's HEALTHCHECK.
        "healthchecks": {"disable": True},
    }


def _mount(point: Field, task: Field) -> Mount:
    name = point["sourceVolume"].required()
    volume = next(
        (candidate for candidate in task["volumes"] if candidate["name"].text() == name), None
    )
    if volume is None:
        raise point["sourceVolume"].invalid("the name of one of the task's volumes")
    mount = Mount("scratch", name, point["containerPath"].required(), point["readOnly"].flag())
    if path := volume["host"]["sourcePath"].text():
        volume.differs(NEEDS_VOLUMES)
        return mount._replace(kind="host", source=path)
    docker = volume["dockerVolumeConfiguration"]
    docker.accept(driver="local", autoprovision="true")
    if docker["scope"].choice({"task": False, "shared": True}, False):
        return mount._replace(kind="volume", source=slug(name), original=name)
    if volume["efsVolumeConfiguration"]:
        family = task["family"].text()
        return mount._replace(kind="volume", source=slug(family, name), original=f"{family}/{name}")
    return mount


def _ports(spec: Field, group: Group, *, own_address: bool) -> None:
    """own_address: whether hostPort is a port of the task's own interface, and not of the node."""
    others = {port.inside for port in group.ports.values()}
    for mapping in spec["portMappings"]:
        container_port = mapping["containerPort"].port()
        if container_port in others:
            raise mapping.error(
                f"uses port {container_port}, which conflicts with another container "
                "because the task's containers share a network"
            )
        if container_port:
            mapping.ignore("appProtocol", "hostPort")
            port = group.ports[group.port(container_port, mapping["name"].text())]
            port.protocols.add(mapping["protocol"].choice({"tcp": "tcp", "udp": "udp"}, "tcp"))
            port.map_from(0 if own_address else mapping["hostPort"].port(), mapping["hostPort"])
            port.is_private = own_address


def _amount(field: Field, unit: str) -> float:
    """Parse CPU units or MiB, which may be written as `1 vCPU` or `2 GB`."""
    match = re.fullmatch(rf"(\d{{0,6}}\.?\d{{1,6}}) ?{unit}", field.text().strip(), re.IGNORECASE)
    return float(match[1]) * 1024 if match else field.number()


def _resources(task: Field, specs: dict[str, Field], containers: dict[str, Container]) -> None:
    """Split the task's remaining resources among containers that specify none."""
    total_mb = _amount(task["memory"], "GB")
    units = _shares(_amount(task["cpu"], "vCPU"), [spec["cpu"].number() for spec in specs.values()])
    explicit = [
        spec["memoryReservation"].number() or spec["memory"].number() for spec in specs.values()
    ]
    for (name, spec), cpu, memory_mb in zip(
        specs.items(), units, _shares(total_mb, explicit), strict=True
    ):
        containers[name].cores = cpu / _UNITS_PER_CORE
        containers[name].set_memory(memory_mb, spec["memory"].number() or total_mb, spec)


def _shares(total: float, explicit: list[float]) -> list[float]:
    remaining = max(1, total - sum(explicit)) if total else 0
    return [share or remaining / explicit.count(0) for share in explicit]


def _in_order(specs: dict[str, Field], containers: dict[str, Container]) -> list[Container]:
    """Turn dependencies into prestart tasks, and other nonessential containers into poststart tasks."""
    needs: dict[str, list[str]] = {name: [] for name in specs}
    for name, spec in specs.items():
        for dependency in spec["dependsOn"]:
            needs[name].append(_known(dependency["containerName"], specs))
            needed, condition = containers[needs[name][-1]], dependency["condition"]
            stays = condition.choice(
                {"START": True, "HEALTHY": True, "COMPLETE": False, "SUCCESS": False}, True
            )
            needed.sidecar = stays and (needed.sidecar or not needed.stage)
            needed.stage = "prestart"
            if condition.text().upper() in ("HEALTHY", "COMPLETE"):
                report = condition.blocks if stays else condition.differs
                report(f"it is treated as {'START' if stays else 'SUCCESS'}")
    for name, container in containers.items():
        essential = specs[name]["essential"]
        if not essential.flag(True) and not container.stage:
            container.stage, container.restart = "poststart", Restart()
            essential.differs("the container is restarted when it fails")
        if container.stage == "prestart":
            container.after = [containers[dependency].name for dependency in needs[name]]
    _keep_a_main_task(specs, containers)
    try:
        for name, others in held_back(containers, needs).items():
            specs[name].differs(f"{late_start(others)} without dependsOn")
        return [containers[name] for name in TopologicalSorter(needs).static_order()]
    except CycleError as cause:
        cycle = cause.args[1]
        raise specs[cycle[0]]["dependsOn"].error(f"forms a cycle: {' -> '.join(cycle)}") from cause


def _keep_a_main_task(specs: dict[str, Field], containers: dict[str, Container]) -> None:
    """An essential container that only poststart tasks wait for is a main task."""
    early = [spec for name, spec in specs.items() if containers[name].stage != "poststart"]
    awaited = {
        dependency["containerName"].text() for spec in early for dependency in spec["dependsOn"]
    }
    for name, container in containers.items():
        if (
            container.stage == "prestart"
            and name not in awaited
            and specs[name]["essential"].flag(True)
        ):
            container.stage, container.sidecar, container.after = "", False, []
