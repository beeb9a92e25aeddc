"""Generate a `group` block: placement, policies, network, and services."""

import math
from collections.abc import Iterator

import msgspec

from nomadpy.importers.docker import MAX_KILL_TIMEOUT_S
from nomadpy.importers.jobs.csi_volumes import ATTACHMENT
from nomadpy.importers.jobs.hcl_text import Block, Verbatim, duration
from nomadpy.importers.jobs.names import Names, member_service
from nomadpy.importers.jobs.tasks import (
    VOLUME_KINDS,
    Variables,
    restart_block,
    scratch_directories,
    startup_check_name,
    task_block,
)
from nomadpy.importers.model import (
    MIB,
    Check,
    Endpoint,
    Group,
    Ingress,
    Rule,
    Scaling,
    Update,
    Workload,
    reference,
    slug,
)
from nomadpy.models.allocations.reserved_directories import SCRATCH_DIR
from nomadpy.models.network.ingress import PARTIAL_SEGMENTS_TAG, UNVERIFIED_BACKEND_TAG
from nomadpy.models.network.middleware import REFUSE_ALL
from nomadpy.models.network.policy import FALLBACK_TAG
from nomadpy.models.network.service_tags import (
    AWAIT_PORT_TAG,
    PRIVATE_PORTS_KEY,
    PUBLIC_PORTS_KEY,
    REQUIRE_PORT_TAG,
)
from nomadpy.models.nodes.node import (
    CLUSTER_NAMES,
    FEATURES_ATTRIBUTE,
    ORDERED_PRESTART,
    REDIRECTED_UPSTREAMS,
    SCRATCH_DIRECTORIES,
    SEEDED_VOLUMES,
    STARTUP_CHECKS,
    UNLIMITED_MEMORY,
    VOLUME_SUBPATHS,
)

_DEFAULT_DISK_MB = 300
_LOGS_MB = 100
"""The disk space that one task's logs can use."""


def group_block(group: Group, workload: Workload, names: Names, variables: Variables) -> Block:
    """Return the `group` block, including its tasks."""
    public = [label for label, port in group.ports.items() if port.is_public]
    access = {
        PUBLIC_PORTS_KEY: dict.fromkeys((*group.meta.get(PUBLIC_PORTS_KEY, "").split(), *public)),
        PRIVATE_PORTS_KEY: [label for label, port in group.ports.items() if port.is_private],
    }
    block = Block(
        "group",
        group.name,
        count=group.count if workload.type in ("service", "batch") else None,
        max_run_duration=duration(group.longest_s) if group.longest_s else None,
        shutdown_delay=duration(group.shutdown_delay_s) if group.shutdown_delay_s else None,
        on_interruption=group.on_interruption or None,
        meta=group.meta | {key: " ".join(labels) for key, labels in access.items() if labels},
    )
    for wait in group.waits:
        # If a dependency recovers later, the services that depend on it should still start.
        failure = "" if wait.condition == "complete" and wait.group else "wait"
        block.add(
            "depends_on",
            job=wait.job,
            group=wait.group,
            condition=wait.condition,
            on_failure=failure,
        )
    block.blocks += map(
        rule_block, dict.fromkeys([*group.rules, *_agent_features(group, workload, names)])
    )
    for attribute in dict.fromkeys(group.spreads):
        block.add("spread", attribute=reference(attribute))
    block.blocks += [*_policies(group, workload), *_storage(group), _network(group)]
    block.blocks += _services(group, workload, names)
    block.blocks += [
        task_block(
            container,
            group,
            names.hosts,
            variables,
            has_deployments=workload.type in ("service", "system"),
        )
        for container in group.containers
    ]
    return block


def rule_block(rule: Rule) -> Block:
    """A constraint or an affinity."""
    return Block(
        "affinity" if rule.weight else "constraint",
        attribute=rule.attribute and reference(rule.attribute),
        operator=rule.operator,
        value=Verbatim(rule.value),
        weight=rule.weight or None,
    )


def _agent_features(group: Group, workload: Workload, names: Names) -> list[Rule]:
    """Return the constraint that keeps a group off clients that would run it incorrectly."""
    needed = [ORDERED_PRESTART] if any(container.after for container in group.containers) else []
    if any(mount.seeded for task in group.containers for mount in task.mounts):
        needed.append(SEEDED_VOLUMES)
    if any(mount.subpath for task in group.containers for mount in task.mounts):
        needed.append(VOLUME_SUBPATHS)
    if any(path.startswith(SCRATCH_DIR) for path in scratch_directories(group).values()):
        needed.append(SCRATCH_DIRECTORIES)
    if any(check.is_startup for task in group.containers for check in task.checks):
        needed.append(STARTUP_CHECKS)
    if any(task.options.get("memory_hard_limit") == -1 for task in group.containers):
        needed.append(UNLIMITED_MEMORY)
    if workload.in_cluster_network:
        needed.append(CLUSTER_NAMES)
    if names.upstreams:
        needed.append(REDIRECTED_UPSTREAMS)
    return [Rule(f"attr.{FEATURES_ATTRIBUTE}", "set_contains", ",".join(needed))] if needed else []


def _policies(group: Group, workload: Workload) -> Iterator[Block]:
    yield restart_block(group.restart)
    if workload.type in ("service", "batch") and group.restart.attempts is not None:
        reschedule = Block("reschedule", attempts=group.reschedules, unlimited=False)
        if group.reschedules:
            reschedule.attributes.update(interval="8760h", delay="10s", delay_function="constant")
        yield reschedule
    if workload.type in ("service", "system"):
        yield _update(group.update or Update(), group, everywhere=workload.type == "system")
    if group.scaling is not None:
        yield _scaling(group.scaling)
    if group.min_up:
        window = duration(group.min_up_window_s) if group.min_up_window_s else None
        yield Block("availability", min_up=group.min_up, window=window)


def _update(update: Update, group: Group, *, everywhere: bool) -> Block:
    # A second instance cannot start while the first holds a dedicated volume or port.
    exclusive = any(mount.kind == "member" for task in group.containers for mount in task.mounts)
    exclusive |= any(volume.access_mode.startswith("single") for volume in group.csi.values())
    exclusive |= everywhere or any(port.static for port in group.ports.values())
    canaries = 0 if exclusive else min(update.extra, group.count)
    block = Block(
        "update",
        max_parallel=max(1, update.parallel if everywhere else min(update.parallel, group.count)),
        canary=canaries or None,
        auto_promote=bool(canaries) or None,
        auto_revert=update.revert or None,
        min_healthy_time=duration(max(1, update.healthy_s)),
    )
    graces = (
        check.grace_s
        + (check.failures * check.interval_s if check.fails_update or check.is_startup else 0)
        for task in group.containers
        for check in task.checks
    )
    needed_s = update.healthy_s + max(graces, default=0) + 60
    # A new instance may first have to wait for the old one to exit.
    if (stop_s := max(task.stop_wait_s or 0 for task in group.containers)) > MAX_KILL_TIMEOUT_S:
        # One that serves requests gets that time to finish them, and again after its signal.
        needed_s = max(needed_s, 300) + (2 * stop_s if group.endpoints else stop_s)
    if update.deadline_s or needed_s > 300:
        deadline_s = max(update.deadline_s, needed_s)
        block.attributes["healthy_deadline"] = duration(deadline_s - 10)
        block.attributes["progress_deadline"] = duration(deadline_s)
    if update.fail_fast:
        block.attributes["progress_deadline"] = duration(0)
    return block


def _scaling(scaling: Scaling) -> Block:
    block = Block("scaling", min=scaling.least, max=scaling.most)
    if scaling.targets:
        policy = block.add(
            "policy", cooldown=duration(scaling.cooldown_s), cooldown_on_scale_up="15s"
        )
        for query, target in scaling.targets.items():
            check = policy.add("check", query.removeprefix("avg_"), query=query)
            check.add("strategy", "target-value", target=target, threshold=0.1)
    return block


def _storage(group: Group) -> Iterator[Block]:
    mounts = [mount for task in group.containers for mount in task.mounts]
    copied = {path for task in group.containers for path in task.options.get("writable_copies", ())}
    sizes = (mount.size_bytes * (2 if mount.target in copied else 1) for mount in mounts)
    disk_mb = group.disk_mb + sum(sizes) / MIB
    size_mb = math.ceil(disk_mb) + _LOGS_MB * len(group.containers)
    if disk_mb and size_mb > _DEFAULT_DISK_MB:
        yield Block("ephemeral_disk", size=size_mb)
    for name, kind in {
        mount.source: mount.kind for mount in mounts if mount.kind in VOLUME_KINDS
    }.items():
        block = Block("volume", name, type="host", source=name, per_alloc=kind == "member" or None)
        if csi := group.csi.get(name):
            block.attributes.update(
                type="csi", access_mode=csi.access_mode, attachment_mode=ATTACHMENT
            )
            if csi.access_mode.endswith("reader-only"):
                block.attributes["read_only"] = True
        yield block


def _network(group: Group) -> Block:
    is_isolated = group.network != "host"
    block = Block("network", mode=group.network, hostname=group.hostname)
    if group.dns_searches or group.dns_options:
        block.add("dns", searches=group.dns_searches, options=group.dns_options)
    for label, port in group.ports.items():
        static = port.static if is_isolated else port.static or port.inside
        block.add(
            "port",
            label,
            static=static or None,
            to=port.inside if is_isolated and port.inside else None,
        )
    return block


def _services(group: Group, workload: Workload, names: Names) -> Iterator[Block]:
    checks = [(task.name, check) for task in group.containers for check in task.checks]
    name = workload.id if len(workload.groups) == 1 else slug(workload.id, group.name)
    for at, endpoint in enumerate(group.endpoints or ([Endpoint(name, "")] if checks else [])):
        address = {
            "port": endpoint.label,
            "address_mode": "alloc" if endpoint.label.isdigit() else "",
        }
        tags = [FALLBACK_TAG, *endpoint.tags] if endpoint.fallback else endpoint.tags
        tags = [*tags, *(f"{AWAIT_PORT_TAG}{port}" for port in endpoint.gated_ports)]
        service = Block("service", name=endpoint.service, **address, tags=tags)
        if endpoint.published or endpoint.web_names:
            service.add(
                "proxy",
                port=endpoint.published or None,
                protocol="udp" if endpoint.udp else "",
                host_names=endpoint.web_names,
                publish=not endpoint.local or None,
            )
        elif endpoint.allow:
            service.add("proxy", allow=endpoint.allow)
        # A failing check removes every port from service, but should restart the task only once.
        for number, (task, check) in enumerate(checks if endpoint.is_checked or at == 0 else (), 1):
            service.blocks.append(_check(check, task, number, restarts=check.restarts and at == 0))
        yield service
        # A service has one `ingress` block, so each route gets a service of its own.
        for index, route in enumerate(endpoint.routes, 1):
            route_name = slug(endpoint.service, f"route{index}", longest=63)
            tags = [PARTIAL_SEGMENTS_TAG] if route.matches_partial_segments else []
            if route.protocol == "https":
                # No imported format names the instances' CA.
                tags.append(UNVERIFIED_BACKEND_TAG)
            if REFUSE_ALL not in route.middleware:
                tags += [f"{REQUIRE_PORT_TAG}{port}" for port in endpoint.gated_ports]
            routed = Block("service", name=route_name, **address, tags=tags)
            routed.blocks.append(_ingress(route))
            for number, (task, check) in enumerate(checks, 1):
                routed.blocks.append(_check(check, task, number, restarts=False))
            yield routed
        if endpoint.members:
            member = member_service(endpoint.service, reference("NOMAD_ALLOC_INDEX"))
            yield Block("service", name=member, **address)
    if names.upstreams:
        yield _upstreams(name, workload.namespace, names)


def _ingress(route: Ingress) -> Block:
    block = Block(
        "ingress",
        host_names=list(route.host_names),
        paths=list(route.paths),
        strip_path=route.strip_path or None,
        redirect=None if route.redirect else False,
        certificate=route.certificate,
        protocol=route.protocol,
        sticky=route.sticky or None,
        max_body_mb=route.max_body_mb or None,
        timeout=duration(route.timeout_s) if route.timeout_s else None,
        exact_paths=list(route.exact_paths),
    )
    block.blocks += [_settings("middleware", middleware) for middleware in route.middleware]
    return block


def _settings(kind: str, settings: msgspec.Struct) -> Block:
    """Clients do not interpolate middleware, so its text is written verbatim."""
    block = Block(kind)
    for name, value in msgspec.structs.asdict(settings).items():
        if isinstance(value, msgspec.Struct):
            block.blocks.append(_settings(name, value))
        elif value and name in ("period", "max_age"):
            block.attributes[name] = duration(value / 1e9)
        elif value:
            block.attributes[name] = Verbatim(value) if isinstance(value, str) else value
    return block


def _upstreams(name: str, namespace: str, names: Names) -> Block:
    service = Block("service", name=f"{name}-upstreams")
    proxy = service.add("connect").add("sidecar_service").add("proxy")
    for (address, port), route in names.upstreams.items():
        proxy.add(
            "upstreams",
            destination_name=route.service,
            destination_namespace="" if route.namespace == namespace else route.namespace,
            local_bind_address=address,
            local_bind_port=port,
        )
    return service


def _check(check: Check, task: str, number: int, *, restarts: bool) -> Block:
    block = Block(
        "check",
        name=startup_check_name(task) if check.is_startup else f"{task}-{number}",
        type=check.kind,
        task=task,
        port=check.port,
        path=check.path,
        protocol="https" if check.https else "",
        tls_skip_verify=check.https or None,
        command=next(iter(check.command), ""),
        args=check.command[1:],
        interval=duration(max(1, check.interval_s)),
        timeout=duration(max(1, check.timeout_s)),
        failures_before_critical=check.failures if check.failures > 1 else None,
        success_before_passing=check.successes if check.successes > 1 else None,
        initial_status="passing" if check.starts_passing else "",
        # No source has Consul's warning status.
        strict=True,
        start_period=duration(check.start_period_s) if check.start_period_s else None,
        initial_delay=duration(check.delay_s) if check.delay_s else None,
        # Only the copy that restarts the task has the grace period.
        fail_deployment=(check.fails_update and restarts == check.restarts) or None,
    )
    if check.headers:
        block.add("header", **{name: [value] for name, value in check.headers.items()})
    if restarts:
        block.add("check_restart", limit=max(1, check.failures), grace=duration(check.grace_s))
    return block
