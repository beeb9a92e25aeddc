"""Export jobs as a Compose file, with one service per main container."""

from typing import Any

from nomadpy.importers.collisions import TakenNames
from nomadpy.importers.compose.deploy import ATTRIBUTES, MODES
from nomadpy.importers.compose.services import CONDITIONS, FLAGS, LISTS
from nomadpy.importers.export.addresses import Address, carry_addresses, own_names
from nomadpy.importers.export.jobs import Unit, extra_hosts, given, memory_mb, seconds
from nomadpy.importers.jobs.stack import STACK_KEY
from nomadpy.importers.model import MHZ_PER_CORE, slug
from nomadpy.importers.source import Field
from nomadpy.models.network.service_tags import IPV4_ONLY_TAG, IPV6_ONLY_TAG

Block = dict[str, Any]


def documents(units: list[Unit]) -> list[Block]:
    """Export all groups as one project."""
    project: Block = {"services": {}, "volumes": {}, "configs": {}}
    names = _names(units)
    hosts, taken = _host_names(names), TakenNames()
    for unit in units:
        first, *others = (task for task in unit.tasks if not task["Lifecycle"])
        name = names[unit]
        taken.take("service", name, unit.name, first)
        service = _service(unit, first, project) | _network(unit, name, hosts[unit])
        project["services"][name] = service | given(depends_on=_dependencies(unit, names))
        for task in others:
            task.differs("the task shares the first task's network, which Swarm does not support")
            sidecar = _service(unit, task, project) | {"network_mode": f"service:{name}"}
            task_name = slug(name, task["Name"].text())
            taken.take("service", task_name, f"{unit.name}/{task['Name'].text()}", task)
            project["services"][task_name] = sidecar
        for task in unit.tasks:
            if task["Lifecycle"]:
                task.skip("Compose services have no prestart, sidecar, or poststop tasks")
    return [_escaped(given(**project))]


def _names(units: list[Unit]) -> dict[Unit, str]:
    """Restore the original names of a stack's services, unless they would collide."""
    short = {
        unit: unit.name.removeprefix(f"{unit.job['Meta'][STACK_KEY].text()}-") for unit in units
    }
    return short if len(set(short.values())) == len(units) else {unit: unit.name for unit in units}


def _host_names(names: dict[Unit, str]) -> dict[Unit, set[str]]:
    """Return each group's hostnames. A Compose project has no namespaces, and its network does not map ports."""
    host_names = {unit: set(own_names(unit)) for unit in names}
    namespaces: dict[str, str] = {}

    def keep(address: Address) -> bool:
        if any(task["Config"]["network_mode"] for task in address.target.tasks):
            return False
        if (
            namespaces.setdefault(address.host, address.target.namespace)
            != address.target.namespace
        ):
            return False
        host_names[address.target].add(address.host)
        return address.port == address.inside

    carry_addresses(list(names), keep)
    return host_names


def _escaped(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_escaped(item) for item in value]
    return value.replace("$", "$$") if isinstance(value, str) else value


def _service(unit: Unit, task: Field, project: Block) -> Block:
    config = task["Config"]
    task.ignore("Name")
    return given(
        image=unit.text(config["image"]),
        entrypoint=unit.words(config["entrypoint"]),
        command=unit.words(config["command"], config["args"]),
        environment=unit.environment(task),
        user=unit.text(task["User"]),
        working_dir=unit.text(config["work_dir"]),
        network_mode=config["network_mode"].text(),
        privileged=config["privileged"].flag(),
        extra_hosts=extra_hosts(task),
        tmpfs=config["tmpfs"].texts(),
        **{key: config[option].texts() for key, option in LISTS.items()},
        **{key: config[option].flag() for key, option in FLAGS.items()},
        stop_signal=task["KillSignal"].text(),
        stop_grace_period=f"{seconds(task['KillTimeout'])}s",
        healthcheck=_health(unit, task),
        **_storage(unit, task, project),
        deploy=_deploy(unit, task),
    )


def _health(unit: Unit, task: Field) -> Block:
    healthcheck = given(
        disable=any(check["disable"].flag() for check in task["Config"]["healthchecks"].each())
    )
    for check, _ in unit.checks(task):
        if "test" in healthcheck or check["Type"].text() != "script":
            check.skip("a Compose service supports only one health check, and it must be a command")
            continue
        check.ignore("FailDeployment")
        start_s = max(seconds(check["StartPeriod"]), seconds(check["CheckRestart"]["Grace"]))
        healthcheck = {
            "test": ["CMD", *unit.words(check["Command"], check["Args"])],
            "interval": f"{seconds(check['Interval'])}s",
            "timeout": f"{seconds(check['Timeout'])}s",
            "start_period": f"{start_s}s",
            "retries": max(
                1,
                check["CheckRestart"]["Limit"].integer(),
                check["FailuresBeforeCritical"].integer(),
            ),
        }
    return healthcheck


def _storage(unit: Unit, task: Field, project: Block) -> Block:
    files, binds = unit.storage(task)
    volumes, configs = list[str | Block](), []
    for target, content in files.items():
        name = slug(unit.name, len(project["configs"]))
        project["configs"][name] = {"content": content}
        configs.append({"source": name, "target": target})
    for bind in binds:
        if bind.source.startswith("/"):
            volumes.append(f"{bind.source}:{bind.target}{':ro' if bind.read_only else ''}")
        else:
            bind.origin.skip("Compose has no allocation directory")
    for mount in task["VolumeMounts"]:
        name = unit.volume(mount)
        project["volumes"][name] = {"name": name}
        target, read_only = unit.text(mount["Destination"]), mount["ReadOnly"].flag()
        if subpath := unit.subpath(task, mount):
            entry = given(type="volume", source=name, target=target, read_only=read_only)
            volumes.append({**entry, "volume": {"subpath": subpath}})
        else:
            volumes.append(f"{name}:{target}{':ro' if read_only else ''}")
    return {"volumes": volumes, "configs": configs}


def _host_ip(service: Field) -> str:
    if not service["Proxy"]["Publish"].flag():
        return "127.0.0.1"
    tags = [tag.value for tag in service["Tags"]]
    if IPV6_ONLY_TAG in tags:
        return "::"
    return "0.0.0.0" if IPV4_ONLY_TAG in tags else ""  # noqa: S104 - exported, not bound


def _network(unit: Unit, name: str, hosts: set[str]) -> Block:
    ports = [
        {"target": unit.ports[label], "published": port, "mode": "host"}
        for label, port in unit.static.items()
        if port
    ]
    served = [service for service in unit.services if unit.port(service["PortLabel"])]
    for service in served:
        proxy = service["Proxy"]
        if published := proxy["Port"].port():
            target = unit.port(service["PortLabel"])
            ports.append(
                given(
                    target=target,
                    published=published,
                    protocol=proxy["Protocol"].text(),
                    host_ip=_host_ip(service),
                )
            )
    registered = {
        service["Name"].text() for service in served if "${" not in service["Name"].text()
    }
    aliases = sorted((registered | hosts) - {name})
    if any(task["Config"]["network_mode"] for task in unit.tasks):
        aliases = []
    return given(
        expose=[str(port) for port in unit.ports.values()],
        ports=ports,
        networks={"default": {"aliases": aliases}} if aliases else None,
    )


def _dependencies(unit: Unit, names: dict[Unit, str]) -> Block:
    conditions = {condition: key for key, condition in CONDITIONS.items()}
    dependencies = {}
    for wait in (*unit.job["DependsOn"], *unit.group["DependsOn"]):
        job, group = wait["Job"].text() or unit.job["ID"].text(), wait["Group"].text()
        others = [
            name
            for name in names
            if name.job["ID"].text() == job and group in ("", name.group["Name"].text())
        ]
        if not others:
            wait.skip("the other job is not part of this export")
        for other in others:
            default = "complete" if "batch" in other.job["Type"].text() else "running"
            dependencies[names[other]] = {
                "condition": wait["Condition"].choice(conditions, conditions[default])
            }
    return dependencies


def _deploy(unit: Unit, task: Field) -> Block:
    kind, update = unit.job["Type"].text(), unit.group["Update"]
    reserved_mb, limit_mb = memory_mb(task)
    cores = task["Resources"]["CPU"].integer() / MHZ_PER_CORE
    update.accept(AutoPromote="true")
    rollout = {
        "parallelism": update["MaxParallel"].integer(),
        "monitor": f"{seconds(update['MinHealthyTime'])}s",
        "order": "start-first" if update["Canary"].integer() else "stop-first",
        "failure_action": "rollback" if update["AutoRevert"].flag() else "pause",
    }
    return given(
        mode=unit.job["Type"].choice({job_type: key for key, job_type in MODES.items()}, ""),
        replicas=unit.group["Count"].integer() if kind in ("service", "batch") else None,
        labels=unit.group["Meta"].mapping(),
        resources=given(
            reservations={"cpus": str(cores), "memory": f"{reserved_mb}M"},
            limits={"memory": f"{limit_mb}M"} if limit_mb else None,
        ),
        restart_policy=_restart(unit.group["RestartPolicy"], ends="batch" in kind),
        update_config=rollout if update else None,
        placement=_placement(unit),
    )


def _restart(policy: Field, *, ends: bool) -> Block:
    policy.ignore("Interval")
    attempts, limited = policy["Attempts"].integer(), policy["Mode"].text() == "fail" and ends
    condition = "none" if limited and not attempts else "on-failure" if ends else "any"
    return given(
        condition=condition, delay=f"{seconds(policy['Delay'])}s", max_attempts=limited and attempts
    )


def _placement(unit: Unit) -> Block:
    names = {
        attribute: key for key, attribute in ATTRIBUTES.items() if attribute != "attr.cpu.arch"
    }
    placement: Block = {}
    for field, attribute, operator, value in unit.constraints():
        name = (
            f"node.labels.{attribute[5:]}"
            if attribute.startswith("meta.")
            else names.get(attribute)
        )
        if operator == "distinct_hosts" and value != "false":
            placement["max_replicas_per_node"] = 1
        elif name and operator in ("=", "==", "!="):
            placement.setdefault("constraints", []).append(f"{name}{operator[0]}={value}")
        else:
            field.skip(
                "Swarm supports only equality constraints on a node's name, platform, and labels"
            )
    return placement
