"""Prepare a job for registration: apply defaults, validate it, and look up its namespace and node
pool.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from nomadpy.acl.permissions import NOTHING, Rights
from nomadpy.feature_state.alerts import channel_of
from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.dependencies import (
    cycle_error,
)
from nomadpy.jobspec.multiregion import multiregion_errors
from nomadpy.jobspec.validation.error_list import format_errors, format_warnings
from nomadpy.jobspec.validation.job import validate, warnings
from nomadpy.jobspec.validation.limits import size_errors
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.jobs.job import Job, Multiregion
from nomadpy.models.network.secret_tags import REDACTED
from nomadpy.models.user_secrets import placeholders
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from nomadpy.server.access.identity.claims import undefined_claims, with_exposed_defaults
from nomadpy.server.kernel.extensions import AdmissionRule, Submission
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.job_admission.connect import check_datacenters
from nomadpy.server.workloads.job_admission.default_provider import with_consul_provider
from nomadpy.server.workloads.job_admission.exposed_ports import undeclared_ports
from nomadpy.server.workloads.job_admission.namespace_rules import rule_errors, with_default_pool
from nomadpy.server.workloads.job_admission.parents import with_stored_run, with_verified_parent
from nomadpy.server.workloads.job_admission.resource_settings import (
    ignored_memory_max,
    ignored_resizing,
)
from nomadpy.server.workloads.job_admission.scaling_policies import policy_notes
from nomadpy.server.workloads.job_admission.similar_jobs import SimilarJobs
from nomadpy.server.workloads.job_admission.task_networks import (
    isolation_errors,
    isolation_warnings,
    network_escapes,
    with_isolated_networks,
)
from nomadpy.server.workloads.job_admission.teams import with_team_defaults
from nomadpy.server.workloads.job_admission.unsupported import refused, without_effect
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables import port_claims, restore_mode


class Admitted(msgspec.Struct, frozen=True):
    """A job that passed admission. `notes` holds the warnings for the response."""

    job: Job
    notes: tuple[str, ...] = ()

    @property
    def warnings(self) -> str:
        """Return the notes as response text, or "" if there are none."""
        return format_warnings(self.notes)


def admit(
    raw: dict[str, Any],
    settings: ServerSettings,
    snapshot: Snapshot,
    *,
    namespace: str = "",
    new_id: Callable[[], str] | None = None,
    rights: Rights = NOTHING,
    similar: SimilarJobs | None = None,
    rules: Sequence[AdmissionRule],
) -> Admitted:
    """Return the job with defaults applied. Raises InvalidRequestError (400) or ValidationError
    (500) listing every error.

    A non-empty `namespace` overrides the job's own. Errors mention jobs in other namespaces
    only if the caller's `rights` allow reading them. `similar` only saves time, and is not thread-safe.
    `rules` are those of the server's features.
    """
    if not raw.get("ID"):
        raise InvalidRequestError("Job ID hasn't been provided")
    too_large = size_errors(raw)
    if too_large:
        raise ValidationError(format_errors(too_large))
    reject_placeholders(raw)
    target_namespace = namespace or raw.get("Namespace") or DEFAULT_NAMESPACE
    raw = with_default_pool(raw, snapshot.namespace(str(target_namespace)))
    if settings.external_consul:
        raw = with_consul_provider(raw)
    previous = snapshot.job(target_namespace, str(raw["ID"]))
    shape = similar.shape_of(raw, namespace) if similar and previous is None else None
    known = shape.renamed(raw) if shape else None
    job = canonical = known or canonicalize(
        raw,
        region=settings.region,
        namespace=namespace,
        previous=previous,
        new_policy_id=new_id,
        default_priority=settings.job_default_priority,
    )
    job, parent_warnings = with_verified_parent(snapshot, job, rights)
    job = with_stored_run(job, previous)
    job = with_exposed_defaults(job, settings.identities)
    job, team_warnings = with_team_defaults(job, snapshot.namespace(job.namespace))
    job = with_isolated_networks(job, previous, snapshot)
    problems = validate(
        job,
        max_priority=settings.job_max_priority,
        max_count=settings.job_max_count,
        check_groups=job is not known,
    )
    if shape and not known and not problems and job is canonical:
        shape.learn(job)
    datacenter_errors, datacenter_warnings = check_datacenters(
        job, lambda: {settings.datacenter, *(node.datacenter for node in snapshot.nodes())}
    )
    problems += refused(job) + datacenter_errors
    federated = bool(settings.federated_regions)
    if job.multiregion is not None and federated:
        problems += region_errors(job.multiregion, job.type, settings)
    elif job.multiregion is not None:
        # A copy from another federation would wait for regions that this cluster does not have.
        block = Multiregion(strategy=job.multiregion.strategy, regions=job.multiregion.regions)
        job = msgspec.structs.replace(job, multiregion=block)
    if problems:
        raise ValidationError(format_errors(problems))
    namespace_row = snapshot.namespace(job.namespace)
    if namespace_row is None:
        raise ValidationError(
            format_errors([f'job "{job.id}" is in nonexistent namespace "{job.namespace}"'])
        )
    if snapshot.node_pool(job.node_pool) is None:
        raise ValidationError(
            format_errors([f'job "{job.id}" is in nonexistent node pool "{job.node_pool}"'])
        )
    may_read = functools.partial(rights.allows, "namespace:read-job")
    submission = Submission(settings, snapshot, namespace_row, may_read)
    translation_notes: list[str] = []
    for rule in rules:
        job, rule_notes = rule.translate(job, submission)
        translation_notes += rule_notes
    broken = rule_errors(job, namespace_row, restrict_privileged=settings.restrict_privileged_ports)
    port_errors, port_warnings = undeclared_ports(job, settings, snapshot)
    strict = settings.strict_network_policy
    network_errors, network_warnings = network_escapes(job, namespace_row, strict=strict)
    broken += port_errors + [error for error in network_errors if error not in broken]
    broken += [] if network_errors else isolation_errors(job, namespace_row, snapshot)
    broken += cycle_error(job, snapshot.job)
    for rule in rules:
        broken += rule.errors(job, submission)
    is_new_policy = job.network_policy and not (previous and previous.network_policy)
    if is_new_policy and not cluster_network(snapshot).enabled:
        broken.append(
            "network_policy requires the cluster network, which is disabled: run `nomadpy network "
            "enable`, or remove the block"
        )
    if broken:
        raise ValidationError(format_errors(broken))
    clashes = port_claims.conflicts(snapshot, job, may_read) or [
        conflict for rule in rules for conflict in rule.conflicts(job, submission)
    ]
    if clashes:
        raise ValidationError(format_errors(clashes), subcode="claim-conflict")
    completion_notes: list[str] = []
    for rule in rules:
        job, rule_notes = rule.complete(job, submission)
        completion_notes += rule_notes
    notes = (
        *completion_notes,
        *parent_warnings,
        *team_warnings,
        *warnings(job),
        *ignored_memory_max(job, snapshot),
        *ignored_resizing(job),
        *without_effect(job, federated=federated),
        *undefined_claims(job, namespace_row),
        *datacenter_warnings,
        *port_warnings,
        *network_warnings,
        *isolation_warnings(job, snapshot, strict=strict, may_name_jobs=may_read(job.namespace)),
        *translation_notes,
        *_missing_channel(snapshot, job),
        *(warning for rule in rules for warning in rule.warnings(job, submission)),
        *policy_notes(job, settings.autoscaler),
        *([restore_mode.notice(snapshot)] if restore_mode.is_restoring(snapshot) else ()),
    )
    return Admitted(job, notes)


def reject_placeholders(document: object) -> None:
    """Raise InvalidRequestError for a copy of a redacted job or source, which would replace the real values."""
    if places := placeholders(document):
        others = f" and {len(places) - 1} more" if len(places) > 1 else ""
        raise InvalidRequestError(
            f'the job has the placeholder "{REDACTED}" in {places[0][:200]}{others}; read it again with a '
            "token that has submit-job or read-job-secrets, or submit its job file"
        )


def check_registration_enabled(snapshot: Snapshot) -> None:
    """Raise ValidationError if the operator has disabled job registration."""
    if snapshot.scheduler_config().reject_job_registration:
        raise ValidationError("job registration is currently disabled by the operator")


def region_errors(block: Multiregion, job_type: str, settings: ServerSettings) -> list[str]:
    """Return the errors in a multiregion block for this federation."""
    known = (settings.region, *settings.federated_regions)
    if block.rollout is not None and settings.region not in block.names:
        return [
            (
                "this is another region's copy of a multi-region job; submit the original job file "
                "instead"
            )
        ]
    return multiregion_errors(block, job_type) or [
        f"the multiregion block lists region {go_quote(name)}, which is not federated; the "
        f"federated regions are {', '.join(known)}"
        for name in block.names
        if name not in known
    ]


def _missing_channel(snapshot: Snapshot, job: Job) -> list[str]:
    name = job.run_policy.notify if job.run_policy else ""
    if not name or channel_of(snapshot, (job.namespace, name)):
        return []
    advice = "results wait until you add it with `nomadpy alerts channel add -type runs`"
    return [f"this namespace has no runs channel named {go_quote(name)}; {advice}"]
