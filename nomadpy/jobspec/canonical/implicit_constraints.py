"""Derive a job's implicit constraints, such as a required driver or kernel feature.

As in Nomad, they are stored with each group so that they appear in `job inspect`, plans, and placement metrics.
"""

import msgspec

from nomadpy.jobspec import vault_paths
from nomadpy.models.image_pins import pulled_pin
from nomadpy.models.images import images_of_group, mounted_images
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.job import Job, TaskGroup, all_services
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.overlay import BACKEND_ATTRIBUTE
from nomadpy.models.nodes.node import (
    CLUSTER_IMAGES,
    CONNECT_LISTENERS,
    FEATURES_ATTRIBUTE,
    IMAGE_MOUNTS,
    PINNED_IMAGES,
    RUN_FILES,
)

SERVICE_DISCOVERY = Constraint(
    l_target="${attr.nomad.service_discovery}", r_target="true", operand="="
)
SERVICE_CHECKS = Constraint(l_target="${attr.nomad.version}", r_target=">= 1.4.0", operand="semver")
LISTENERS = Constraint(
    l_target=f"${{attr.{FEATURES_ATTRIBUTE}}}", r_target=CONNECT_LISTENERS, operand="set_contains"
)
IMAGES = Constraint(
    l_target=f"${{attr.{FEATURES_ATTRIBUTE}}}", r_target=CLUSTER_IMAGES, operand="set_contains"
)
INPUT_FILES = Constraint(
    l_target=f"${{attr.{FEATURES_ATTRIBUTE}}}", r_target=RUN_FILES, operand="set_contains"
)
_IMAGE_MOUNTS = Constraint(
    l_target=f"${{attr.{FEATURES_ATTRIBUTE}}}", r_target=IMAGE_MOUNTS, operand="set_contains"
)
_PINS = Constraint(
    l_target=f"${{attr.{FEATURES_ATTRIBUTE}}}", r_target=PINNED_IMAGES, operand="set_contains"
)
VIRTUAL_NAMES = Constraint(l_target="${attr.consul.resolve_dns}", r_target="true", operand="=")
CLUSTER_NETWORK = Constraint(l_target=f"${{attr.{BACKEND_ATTRIBUTE}}}", operand="is_set")
CNI_PLUGINS = ("bridge", "firewall", "host-local", "loopback", "portmap")


def implied_constraints(job: Job) -> Job:
    """Return the job with any missing implicit constraints added to each group."""
    groups = job.task_groups
    if not groups:
        return job
    return msgspec.structs.replace(job, task_groups=[_group(job, group) for group in groups])


def required_signals(group: TaskGroup) -> list[str]:
    """Return the signals that the group's tasks are configured to receive, sorted."""
    signals: set[str] = set()
    for task in group.tasks or []:
        signals.update(_task_signals(task))
    return sorted(signals)


def _task_signals(task: Task) -> list[str]:
    signals = [task.kill_signal] if task.kill_signal else []
    if task.vault and task.vault.change_mode == "signal" and task.vault.change_signal:
        signals.append(task.vault.change_signal)
    signals += [
        template.change_signal
        for template in task.templates or []
        if template.change_mode == "signal" and template.change_signal
    ]
    return signals


def _group(job: Job, group: TaskGroup) -> TaskGroup:
    held = list(group.constraints or [])
    before = len(held)

    def require(constraint: Constraint, *, once_per_target: bool = False) -> None:
        known = (
            any(existing.l_target == constraint.l_target for existing in held)
            if once_per_target
            else constraint in held
        )
        if not known:
            held.append(constraint)

    signals = required_signals(group)
    if signals:
        require(
            Constraint(
                l_target="${attr.os.signals}", r_target=",".join(signals), operand="set_contains"
            ),
            once_per_target=True,
        )
    for cluster in sorted({task.vault.cluster for task in group.tasks or [] if task.vault}):
        # Nomad requires a version here, which a node does not know until it has reached Vault.
        target = f"${{attr.{vault_paths.attribute(cluster, 'accessible')}}}"
        require(Constraint(l_target=target, operand="is_set"), once_per_target=True)
    services = all_services(group)
    native = [service for service in services if service.provider == "nomad"]
    if native:
        require(SERVICE_DISCOVERY)
        if any(service.checks for service in native):
            require(SERVICE_CHECKS)
    if any(service.ingress_gateway or service.exposed_paths for service in services):
        require(LISTENERS)
    if any(images_of_group(group)):
        require(IMAGES)
    if any(mounted_images(group)):
        require(_IMAGE_MOUNTS)
    for task in group.tasks or ():
        # Adopting a running image must leave the rest of the job as its release recorded it.
        if task.meta and (pin := pulled_pin(task)) and not pin.adopted:
            require(_PINS)
    if any(service.transparent_proxy for service in services):
        require(VIRTUAL_NAMES)
    if any(network.mode == "bridge" for network in group.networks or []):
        if job.network_policy is not None:
            require(CLUSTER_NETWORK)
        for plugin in CNI_PLUGINS:
            require(
                Constraint(
                    l_target=f"${{attr.plugins.cni.version.{plugin}}}",
                    r_target=">= 0.4.0",
                    operand="semver",
                ),
                once_per_target=True,
            )
    if len(held) == before:
        return group
    return msgspec.structs.replace(group, constraints=held)
