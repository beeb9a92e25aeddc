"""The lists through which features take part in the core's decisions.

The core reads these lists and never names a feature. Each feature adds its entries in the `register` function of its
feature.py, before the server runs. Entries are used in the order in which they were added.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Any, NamedTuple, Protocol

import msgspec

from nomadpy.acl.principal import Principal
from nomadpy.feature_state.warm_runs import WarmRunStart
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.cluster_status import BackupStatus
from nomadpy.models.cluster.settings import ClientSettings
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.server.kernel.problems import Check
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableSpec

Items = dict[str, str]
HealthCheck = Callable[[Snapshot, Job], str]
VariableCheck = Callable[[str, Items], str]


class Submission(NamedTuple):
    """What a job is admitted against. may_read: whether the submitter may learn of a namespace's jobs."""

    settings: ServerSettings
    snapshot: Snapshot
    namespace: Namespace
    may_read: Callable[[str], bool]


class Hold(NamedTuple):
    """Why a deployment must not go on, as a clause. is_final: it never may, so it fails."""

    reason: str
    is_final: bool = False


class ExtraKeys(NamedTuple):
    """Age identities that the operator keeps outside the cluster, for new snapshots and for earlier ones."""

    encrypting: list[str]
    decrypting: list[str]


DeploymentGate = Callable[[Snapshot, Deployment], Hold | None]


class AdmissionRule:
    """A feature's part in admitting a valid job. Its methods are called in this order, and must be pure."""

    def translate(self, job: Job, submission: Submission) -> tuple[Job, list[str]]:  # noqa: ARG002
        """Return the job as the checks should see it, and warnings."""
        return job, []

    def errors(self, job: Job, submission: Submission) -> Iterable[str]:  # noqa: ARG002
        """Return the reasons to reject the job."""
        return ()

    def conflicts(self, job: Job, submission: Submission) -> Iterable[str]:  # noqa: ARG002
        """Return the reasons to reject it that depend on what other jobs have claimed."""
        return ()

    def complete(self, job: Job, submission: Submission) -> tuple[Job, list[str]]:  # noqa: ARG002
        """Return the accepted job as it should be stored, and warnings."""
        return job, []

    def warnings(self, job: Job, submission: Submission) -> Iterable[str]:  # noqa: ARG002
        """Return warnings about the completed job."""
        return ()


class JobPolicy(Protocol):
    """Decides whether a caller may store a job version, which includes reverts and scaling."""

    async def check(
        self, snapshot: Snapshot, job: Job, who: Principal, *, override: bool = False
    ) -> list[str]:
        """Return warnings, or raise NomadError. override: the caller asks to bypass soft policies."""
        ...


class Extensions(msgspec.Struct, frozen=True):
    """One server's extension points."""

    # Jobs
    admission_rules: list[AdmissionRule] = []
    job_policies: list[JobPolicy] = []
    health_checks: list[HealthCheck] = []
    """Each returns why a job whose tasks are healthy does not work, or ""."""
    stop_checks: list[Callable[[Snapshot, Job], str]] = []
    """Each returns why a caller cannot stop or purge a job, or ""."""
    host_names: list[Callable[[Job], Iterable[str]]] = []
    """Each returns the host names of a job that count against its quota."""
    contention: list[Callable[[], Contention | None]] = []
    """Each returns the current demand of another scheduler, which jobs share the nodes with."""

    # Variables and keys
    variable_checks: list[VariableCheck] = []
    """Each takes a variable's path and items, and returns why they cannot be written, or ""."""
    resealers: list[Callable[[list[RootKey]], Awaitable[int]]] = []
    """Each re-encrypts its rows that use these root keys, and returns their number."""

    # The cluster
    drain_holds: list[Callable[[Snapshot, Node], int]] = []
    """Each returns the time until which the drain of an empty node must not complete, or 0."""
    clock_repairs: list[Callable[[Collection[str]], Awaitable[None]]] = []
    """Called after each search for times in the future, with the names of the tables that were repaired."""
    client_settings_gates: list[Callable[[], Awaitable[None]]] = []
    """Awaited before a client gets the cluster's settings."""
    client_settings: list[Callable[[Snapshot, ClientSettings], ClientSettings]] = []
    """Each adds to the settings that a client gets."""
    backup_reports: list[Callable[[Snapshot, int], list[BackupStatus]]] = []
    """Each takes the state and the time, and returns backups for `cluster status`."""
    snapshot_keys: list[Callable[[Snapshot], ExtraKeys]] = []
    """Each returns keys that open saved snapshots, besides the snapshot key. They raise NomadError."""
    alert_checks: dict[Check, TableSpec[Any, Any] | None] = {}
    """Each with the table that it scans, if any. Such a check is not repeated in every round."""
    run_starters: list[Callable[[Job, RunRequest], WarmRunStart | None]] = []
    """Each can take over a run of a parameterized job, which then gets no child job. They raise NomadError."""
    deployment_gates: list[DeploymentGate] = []
    """Each can keep an active deployment from promoting its canaries and replacing more instances."""


class AllPolicies:
    """Applies every registered JobPolicy."""

    def __init__(self, extensions: Extensions) -> None:
        self._policies = extensions.job_policies

    async def check(
        self, snapshot: Snapshot, job: Job, who: Principal, *, override: bool = False
    ) -> list[str]:
        """See JobPolicy."""
        warnings = []
        for policy in self._policies:
            warnings += await policy.check(snapshot, job, who, override=override)
        return warnings
