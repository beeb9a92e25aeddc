"""Import a Compose project. Each service becomes a job named STACK-SERVICE."""

import re
from typing import Any

from nomadpy.importers.check_delay import capped_delay_s
from nomadpy.importers.compose import preview, semantics
from nomadpy.importers.compose.checkout import note_lookups, note_service
from nomadpy.importers.compose.data_protection import backup_commands
from nomadpy.importers.compose.deploy import add_deployment
from nomadpy.importers.compose.extensions import (
    connect_database,
    declared_database,
    report_unknown_keys,
)
from nomadpy.importers.compose.gpus import share_gpus
from nomadpy.importers.compose.harmless import HARMLESS, account_for_harmless
from nomadpy.importers.compose.images import add_pin, image_of
from nomadpy.importers.compose.jobs import apply_triggers, declare_trigger
from nomadpy.importers.compose.loading.derived import is_job
from nomadpy.importers.compose.loading.merging import HOOKS, PLAIN_NAME
from nomadpy.importers.compose.loading.quoting import normalize_value, split_command
from nomadpy.importers.compose.loading.variables import UNSET
from nomadpy.importers.compose.networks import join_network, stay_outside_network
from nomadpy.importers.compose.ports import connect, gate_ports
from nomadpy.importers.compose.pre_start import attach_steps
from nomadpy.importers.compose.private_values import hide_values
from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.routes import (
    add_routes,
    expose_services,
    refuse_unconverted,
    report_labels,
)
from nomadpy.importers.compose.runs import DISPATCH, SCHEDULE, add_dispatch, add_schedule
from nomadpy.importers.compose.storage import add_storage, inherit_volumes, size_bytes
from nomadpy.importers.compose.swarm.names import publish_hostname
from nomadpy.importers.compose.swarm.templates import Templates, require_support
from nomadpy.importers.docker import (
    NEEDS_PRIVILEGED,
    grace_period,
    health_command,
    health_grace_s,
    privileged,
    words,
)
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.memory import limit_memory
from nomadpy.importers.model import Check, Container, Group, Secret, Wait, Workload, slug
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.source import Field
from nomadpy.jobspec.docker_needs import extra_caps
from nomadpy.models.jobs.preview import is_preview

__all__ = ["HARMLESS", "REASONS", "read"]

REASONS = {
    "pid ipc uts cgroup userns_mode": "namespaces are not shared with the host or other services; use a job file for that",
    "networks": "only services in the cluster network are isolated, with `nomadpy up` or -semantics=compose",
    "ipam ipv4_address ipv6_address": "addresses are assigned by the cluster; services reach each other by name",
    "devices platform volumes_from post_start pre_stop": "Swarm ignores it; use `nomadpy up` or -semantics=compose",
    "endpoint_mode": "the modes are vip and, in the cluster network, dnsrr",
    "external": "outside the cluster network, services cannot reach those of other projects",
    "models": "models are not served; run a model server as a service",
    "use_api_socket": "mount /var/run/docker.sock instead, which needs a grant",
    "umask": "set it in the container's command or entrypoint",
    "privileged": "a hook or a build cannot have more privileges than its container",
    "driver driver_opts": "volumes are directories on a single node or, with `nomadpy up`, NFS shares with common options, and networks are part of the cluster network",
    "secrets configs volumes": "no service uses them",
}
LISTS = {
    "cap_add": "cap_add",
    "cap_drop": "cap_drop",
    "dns": "dns_servers",
    "dns_opt": "dns_options",
    "dns_search": "dns_search_domains",
    "group_add": "group_add",
    "security_opt": "security_opt",
}
FLAGS = {"init": "init", "read_only": "readonly_rootfs", "stdin_open": "interactive", "tty": "tty"}
"""Maps Compose keys to `docker` driver options."""
CONDITIONS = {
    "service_started": "running",
    "service_healthy": "healthy",
    "service_completed_successfully": "complete",
}


def read(inputs: Inputs) -> list[Workload]:
    """Later files override earlier ones."""
    project = Project(inputs)
    project.storage.database = declared_database(project)
    workloads: dict[str, Workload] = {}
    for name, service in project.services.items():
        declare_trigger(service)
        group = Group(
            slug(name), [_container(project, name, service)], waits=_waits(project, service)
        )
        workloads[name] = Workload(project.scoped(name), service, [group])
    waits = [wait for workload in workloads.values() for wait in workload.groups[0].waits]
    for name, workload in workloads.items():
        awaited = name in project.steps or Wait(workload.id, "complete") in waits
        add_deployment(
            workload.origin, workload, awaited=awaited, swarm=not inputs.compose_semantics
        )
    if inputs.compose_semantics:
        inherit_volumes(project, {name: job.groups[0] for name, job in workloads.items()})
    attach_steps(project, workloads)
    if inputs.compose_semantics:
        _as_in_compose(project, workloads)
    else:
        connect(project, workloads)
        for service in project.services.values():
            report_labels(service)
    containers = (task for workload in workloads.values() for task in workload.groups[0].containers)
    if effect := limit_memory(containers, inputs.cluster, project.storage.deployed):
        project.root["services"].differs(f"a service without mem_limit {effect}")
    for name, service in project.services.items():
        if name not in workloads and (field := service[SCHEDULE] or service[DISPATCH]):
            raise field.error("needs a service that does not share another's network")
    needed = {wait.job for wait in waits}
    for workload in workloads.values():
        context = {"is_needed": workload.id in needed, "is_preview": is_preview(inputs.name)}
        add_schedule(workload, **context)
        add_dispatch(workload, list(workloads.values()), **context)
        apply_triggers(workload)
    if project.in_cluster_network:
        join_network(project, workloads)
    else:
        stay_outside_network(project, workloads)
    for workload in workloads.values():
        publish_hostname(project, workload)
        require_support(workload.groups[0])
    if inputs.sandbox and not inputs.sandbox.is_open:
        preview.confine(project, list(workloads.values()), inputs.sandbox)
    for workload in workloads.values() if inputs.compose_semantics else ():
        gate_ports(project, workload)
    hide_values(project, workloads)
    report_unknown_keys(project.root)
    account_for_harmless(project)
    return list(workloads.values())


def _as_in_compose(project: Project, workloads: dict[str, Workload]) -> None:
    semantics.share_networks(project, workloads)
    connect(project, workloads)
    converted = add_routes(workloads)
    expose_services(project.services, workloads)
    refuse_unconverted(project.services, workloads, converted)
    if is_preview(project.inputs.name):
        own_names = {name.lower() for w in workloads.values() for name in w.groups[0].own_names}
        own_names.update(name.lower() for name in project.services)
        for workload in workloads.values():
            preview.isolate(project.inputs.name, workload, own_names, project.inputs.sandbox)
    semantics.set_lifecycle(workloads)
    share_gpus(project, workloads)
    for workload in workloads.values():
        semantics.add_placement(project, workload)


def _waits(project: Project, service: Field) -> list[Wait]:
    waits = []
    for name, entry in service["depends_on"].entries().items():
        required = entry["required"].flag(True)
        entry.accept(restart="false")
        if not entry["restart"].read:
            entry["restart"].approximate(
                "the service keeps running when its dependency is updated, and can reconnect to the same address"
            )
        if name in project.services and is_job(project.services[name]):
            if not is_job(service):
                raise entry.error("is a job, which a service cannot depend on; use pre_start")
            reason = "a job does not run the jobs that it depends on; run their commands in it"
            entry.remarks.append((NOT_TAKEN, reason))
        elif name in project.services:
            waits.append(
                Wait(project.scoped(name), entry["condition"].choice(CONDITIONS, "running"))
            )
        elif required:
            raise entry.error("is not a service in this project, or its profile is not active")
    return waits


def _container(project: Project, name: str, service: Field) -> Container:
    swarm = not project.inputs.compose_semantics
    split = words if swarm else split_command
    container = Container(
        slug(name),
        image=image_of(project, name),
        # An empty entrypoint clears the image's entrypoint, which Docker expects as [""].
        entrypoint=split(service["entrypoint"]) or ([""] if service["entrypoint"] else []),
        args=split(service["command"]),
        env=_environment(project, slug(name), service, Templates(project, service)),
        user=service["user"].text(),
        work_dir=service["working_dir"].text(),
        options=_options(service),
        stop_signal=service["stop_signal"].text(),
        stop_wait_s=grace_period(service["stop_grace_period"], 10, with_unit=True),
    )
    for entry in service["x-nomadpy-secret-env"].each():
        if not re.fullmatch(r"[A-Za-z_]\w*", key := entry.text(), re.ASCII):
            raise entry.invalid("the name of an environment variable, such as DATABASE_URL")
        container.env[key] = container.reveal(Secret(key))
    connect_database(project.storage.database, container)
    add_pin(project, name, container)
    container.actions = backup_commands(service)
    _health(service["healthcheck"], container, restarts=swarm)
    if not swarm:
        if service["network_mode"].value == "host":
            container.options["hostname"] = service["hostname"].text()
            if not (
                container.options["privileged"]
                or "net_raw" in extra_caps(container.options["cap_add"])
            ):
                service["network_mode"].differs("raw sockets, as for ping, need NET_RAW in cap_add")
        container.options["devices"] = list(filter(None, map(_device, service["devices"])))
        _add_hooks(project, service, container)
    add_storage(project, service, container)
    note_service(project, service, container)
    return container


def _add_hooks(project: Project, service: Field, container: Container) -> None:
    for kind in HOOKS:
        if kind in project.inputs.cluster.missing_options:
            service[kind].skip("not every node supports it; upgrade the cluster")
            continue
        for hook in service[kind]:
            hook.accept(privileged="false")
            env = _environment(project, container.name, hook, Templates(project, service))
            options = {
                "command": split_command(hook["command"]),
                "user": hook["user"].text(),
                "work_dir": hook["working_dir"].text(),
                "env": [f"{name}={value}" for name, value in env.items()],
            }
            container.options.setdefault(kind, []).append(options)
    if container.options.get("pre_stop"):
        # The driver gives the commands half of the timeout.
        container.stop_wait_s = 2 * (container.stop_wait_s or 10)


def _env_file(project: Project, task: str, entry: Field) -> dict[str, str]:
    """The stack's variables in the cluster count as part of the project's `.env`."""
    inputs, checkout = project.inputs, project.checkout(task)
    path = project.path((entry if entry.is_text else entry["path"]).required(), entry)
    key, is_required = project.relative(path), entry.is_text or entry["required"].flag(True)
    stored = inputs.fallbacks.stored if key == ".env" else {}
    kept = inputs.fallbacks.env_files.get(key)
    if (not is_required or stored or kept is not None) and inputs.size(path) is None:
        checkout.absent_env_files.add(key)
        env = (kept or {}) | stored
    else:
        first = len(inputs.reported)
        env = project.env_file(path, entry)
        is_explicit = key in map(project.relative, inputs.env_files)
        env = stored | env if is_explicit else env | stored
        note_lookups(project, task, lines := inputs.reported[first:])
        checkout.indirect.update(lookup.name for line in lines for lookup in line.lookups)
    checkout.inputs.env_files[key] = env
    return env


def _environment(
    project: Project, task: str, service: Field, templates: Templates
) -> dict[str, str]:
    env: dict[str, str] = {}
    for entry in service["env_file"].each():
        for name, value in _env_file(project, task, entry).items():
            is_literal = project.inputs.compose_semantics
            env[name] = value if is_literal else templates.environment_value(value, entry)
    for name, entry in service["environment"].entries().items():
        if project.inputs.compose_semantics:
            normalize_value(entry)
        if entry or name in project.variables:
            env[name] = templates.environment_value(
                entry.text(project.variables.get(name, "")), entry or service["environment"]
            )
        elif not PLAIN_NAME.fullmatch(name):
            entry.remarks.append((NOT_TAKEN, "list items must have the form NAME=VALUE"))
        elif name not in env:
            entry.remarks.append(("differs", UNSET))
    service["environment"].asked.update(service["environment"].entries())
    return env


def _options(service: Field) -> dict[str, Any]:
    pairs = service["extra_hosts"].texts()
    options: dict[str, Any] = {
        **{option: service[key].texts() for key, option in LISTS.items()},
        **{option: service[key].flag() for key, option in FLAGS.items()},
        "privileged": privileged(service["privileged"]),
        "extra_hosts": [re.sub(r"[\[\]]", "", pair.replace("=", ":")) for pair in pairs],
        "labels": service["labels"].mapping(),
        "sysctl": service["sysctls"].mapping(),
        "shm_size": size_bytes(service["shm_size"]),
        "runtime": service["runtime"].text(),
        "ulimit": {name: _ulimit(limit) for name, limit in service["ulimits"].entries().items()},
        "force_pull": service["pull_policy"].value == "always",
    }
    if caps := extra_caps(options["cap_add"]):
        service["cap_add"].differs(
            f"without a grant, the client's docker plugin needs {', '.join(caps)} in allow_caps"
        )
    if any(option.endswith("unconfined") for option in options["security_opt"]):
        service["security_opt"].differs(NEEDS_PRIVILEGED)
    for policy in ("always", "missing", "if_not_present"):
        service.accept(pull_policy=policy)
    if logging := service["logging"]:
        options["logging"] = {
            "type": logging["driver"].text("json-file"),
            "config": logging["options"].mapping(),
        }
    return options


def _device(entry: Field) -> dict[str, str]:
    keys = ("source", "target", "permissions")
    parts = entry.text().split(":") if entry.is_text else [entry[key].text() for key in keys]
    if len(parts) == 2 and not parts[1].startswith("/"):
        parts.insert(1, "")
    if not parts[0].startswith("/") or len(parts) > len(keys):
        entry.skip("only HOST_PATH[:CONTAINER_PATH][:PERMISSIONS] is supported, not CDI names")
        return {}
    entry.differs(NEEDS_PRIVILEGED)
    driver_keys = ("host_path", "container_path", "cgroup_permissions")
    return {key: value for key, value in zip(driver_keys, parts, strict=False) if value}


def _ulimit(limit: Field) -> str:
    parts = [limit] if limit.is_text else [limit["soft"], limit["hard"]]
    return ":".join(str(part.integer(least=-1, most=2**53)) for part in parts)


def _health(health: Field, container: Container, *, restarts: bool) -> None:
    disabled = health["disable"].flag()
    if disabled or health["test"]:
        container.options["healthchecks"] = {"disable": True}
    if not disabled and (command := health_command(health["test"])):
        kind, *parts = health["test"].texts()
        if kind == "CMD-SHELL" and len(parts) > 1 and not restarts:
            command[-1:] = parts
            health["test"].differs("as in Docker, the shell runs only the first item; use CMD")
        # Docker treats 0 as the default.
        interval_s = health["interval"].seconds() or 30
        check = Check(
            "script",
            command=command,
            interval_s=interval_s,
            timeout_s=health["timeout"].seconds() or 30,
            grace_s=health_grace_s(health["start_period"].seconds(), interval_s),
            failures=health["retries"].integer() or 3,
            restarts=restarts,
            fails_update=True,
        )
        health["start_interval"].approximate("the start period has no interval of its own")
        check.start_period_s = capped_delay_s(check.grace_s, health)
        if restarts:
            health.differs(
                "a failing check restarts the task, as in Swarm; with `nomadpy up` it does not"
            )
        container.checks.append(check)
