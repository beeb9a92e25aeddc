"""Import a Compose service's deployment settings: mode, resources, restarts, updates, and placement."""

import re

from nomadpy.importers.compose.gpus import add_gpus
from nomadpy.importers.compose.storage import size_bytes
from nomadpy.importers.model import (
    ARCHITECTURES,
    MIB,
    Container,
    Group,
    JobType,
    Restart,
    Rule,
    Update,
    Workload,
    slug,
)
from nomadpy.importers.source import Field
from nomadpy.models.jobs.resizing import IN_PLACE, REPLACE
from nomadpy.models.jobs.stack_meta import UPDATE_GROUP_KEY
from nomadpy.models.stacks.watch import MAX_WATCH_S, QUIET_S, WATCH_KEY, parse_watch

MODES: dict[str, JobType] = {
    "replicated": "service",
    "global": "system",
    "replicated-job": "batch",
    "global-job": "sysbatch",
}
ATTRIBUTES = {
    "node.hostname": "node.unique.name",
    "node.platform.os": "attr.kernel.name",
    "node.platform.arch": "attr.cpu.arch",
}
_UNLIMITED_PARALLELISM = 1000
_SERVING_KEYS = ("ports", "expose", "healthcheck")


def add_deployment(
    service: Field, workload: Workload, *, awaited: bool, swarm: bool = True
) -> None:
    """awaited: whether another service waits for this one to end. swarm: use Swarm's defaults, not Compose's."""
    deploy, group = service["deploy"], workload.groups[0]
    workload.type = deploy["mode"].choice(MODES, "service")
    runs_once = not swarm and workload.type == "service" and not _always_restarts(service)
    is_batch, group.restart = _restart(
        service, is_job=awaited or runs_once or "batch" in workload.type
    )
    if swarm and not is_batch and not (service["restart"] or deploy):
        service.differs(
            'it restarts whenever it exits, as in Swarm; to run it once, set restart: "no" or use `nomadpy up`'
        )
    if is_batch and workload.type == "service":
        workload.type = "batch"
    if workload.type in ("service", "batch"):
        group.count = (deploy["replicas"] or service["scale"]).integer(1)
    if workload.type in ("service", "system"):
        group.update = update_of(deploy["update_config"])
    group.meta = deploy["labels"].mapping()
    if name := service["x-nomadpy-update-group"].text():
        group.meta[UPDATE_GROUP_KEY] = slug(name)
    if watch := service["x-nomadpy-watch"]:
        group.meta[WATCH_KEY] = str(round(watch.seconds()))
        if parse_watch(group.meta[WATCH_KEY]) is None:
            raise watch.invalid(f"a duration from {QUIET_S}s to {MAX_WATCH_S // 60}m")
    deploy.accept(endpoint_mode="vip")
    _resources(service, group.containers[0])
    _placement(deploy["placement"], group)


def _restart(service: Field, *, is_job: bool) -> tuple[bool, Restart]:
    """Return whether the service runs once, and its restart policy."""
    policy = service["deploy"]["restart_policy"]
    source_field = policy["condition"] or service["restart"]
    # The policy overrides `restart`, and its limits mean nothing without restarts.
    service.ignore("restart")
    policy.ignore("delay", "max_attempts", "window")
    match = re.fullmatch(
        r"(no|none|false)|(on[-_]failure)(?::(\d{1,6}))?|any|always|unless-stopped|",
        source_field.text().lower(),
    )
    if match is None:
        raise source_field.invalid("one of no, always, on-failure, unless-stopped, none, any")
    if match[1] or (is_job and not source_field and "job" not in service["deploy"]["mode"].text()):
        return True, Restart(0)
    if match[2] and not is_job:
        # Swarm ignores `restart`, and a server is not expected to exit.
        may_finish = policy["condition"] and not any(service[key] for key in _SERVING_KEYS)
        report = source_field.blocks if may_finish else source_field.differs
        report(
            "the task also restarts after exit code 0; to run it to completion, set deploy.mode to "
            "replicated-job, and to keep it running, set the condition to any"
        )
    attempts = policy["max_attempts"].integer(int(match[3] or 0))
    return is_job, Restart(attempts or None, policy["delay"].seconds(5), policy["window"].seconds())


def has_restart_setting(service: Field) -> bool:
    """Whether the file states when the service restarts."""
    return bool(service["deploy"]["restart_policy"] or service["restart"])


def _always_restarts(service: Field) -> bool:
    """Whether it restarts after exit code 0."""
    policy = service["deploy"]["restart_policy"]
    word = (policy["condition"] or service["restart"]).text("any" if policy else "no").lower()
    return word in ("any", "always", "unless-stopped")


def update_of(config: Field) -> Update:
    """Convert an `update_config`, with Swarm's defaults."""
    parallel = config["parallelism"].integer(1) or _UNLIMITED_PARALLELISM
    early = config["order"].choice({"stop-first": False, "start-first": True}, False)
    action = config["failure_action"]
    if action.text() == "continue":
        action.differs("a failed update either stops or rolls back")
    reverts = action.choice({"pause": False, "continue": False, "rollback": True}, False)
    return Update(
        parallel,
        extra=parallel * early,
        healthy_s=max(config["monitor"].seconds(), config["delay"].seconds()),
        revert=reverts,
        # Swarm rolls back at the first failure. A service that stops first is down until then.
        fail_fast=reverts,
    )


def _resources(service: Field, container: Container) -> None:
    limits, reserved = (service["deploy"]["resources"][key] for key in ("limits", "reservations"))
    cpu_limit = limits["cpus"] or service["cpus"]
    container.cores = (
        reserved["cpus"].number(cpu_limit.number()) or service["cpu_shares"].number() / 1024
    )
    cpu_limit.differs("CPU is shared by weight, without a hard limit")
    container.set_memory(
        size_bytes(reserved["memory"] or service["mem_reservation"]) / MIB,
        size_bytes(limits["memory"] or service["mem_limit"]) / MIB,
        service,
    )
    container.resize = service["x-nomadpy-resize"].choice({IN_PLACE: IN_PLACE, REPLACE: ""}, "")
    pids = limits["pids"] or service["pids_limit"]
    container.options["pids_limit"] = max(0, pids.integer(least=-1))
    if pids.integer(least=-1) < 0:
        pids.differs("the node's default limit applies; set a number to raise it")
    add_gpus(service, container)


def _placement(placement: Field, group: Group) -> None:
    for entry in placement["constraints"]:
        match = re.fullmatch(r"([^\s=!]+)\s*(==|!=)\s*(.+)", entry.text().strip())
        if match is None:
            raise entry.invalid("NAME==VALUE or NAME!=VALUE")
        if attribute := _attribute(match[1], entry):
            value = match[3]
            if attribute.startswith("attr."):
                # Swarm ignores case, and nodes report their platform in lower case.
                value = ARCHITECTURES.get(value.lower(), value.lower())
            group.rules.append(Rule(attribute, match[2].replace("==", "="), value))
    for entry in placement["preferences"]:
        if attribute := _attribute(entry["spread"].required(), entry):
            group.spreads.append(attribute)
    if max_per_node := placement["max_replicas_per_node"].integer():
        group.rules.append(Rule("node.unique.id", "distinct_property", str(max_per_node)))


def _attribute(name: str, entry: Field) -> str:
    if name.lower().startswith(("node.labels.", "engine.labels.")):
        return f"meta.{name.split('.', 2)[2]}"
    if name.lower() not in ATTRIBUTES:
        entry.skip(
            "nodes have no Swarm role or ID; use node.labels.NAME, which maps to node metadata"
        )
    return ATTRIBUTES.get(name.lower(), "")
