"""The events that each command emits, and the secrets that they omit."""

from base64 import b64encode

import msgspec
import pytest

from nomadpy.feature_state.alerts import (
    AlertChannelSet,
    AlertDelivery,
    AlertNoticesUpdate,
    AlertSilenceSet,
    AlertsUpdate,
    RunNoticesSent,
)
from nomadpy.feature_state.auth_methods import (
    ACLAuthMethodDelete,
    ACLAuthMethodUpsert,
    ACLBindingRuleDelete,
    ACLBindingRuleUpsert,
)
from nomadpy.feature_state.backups import BackupRecordsUpdate
from nomadpy.feature_state.catalog.commands import (
    CatalogCheckUpdate,
    CatalogDeregister,
    CatalogRegister,
)
from nomadpy.feature_state.csi import CSIAttachmentSet, CSIVolumeDelete, CSIVolumeSet
from nomadpy.feature_state.directories import DirectorySet
from nomadpy.feature_state.frameworks.commands import (
    ExecutorLaunch,
    ExecutorReport,
    FrameworkAcknowledge,
    FrameworkDelete,
    FrameworkKill,
    FrameworkRoleDelete,
    FrameworkRoleUpsert,
    FrameworkUpsert,
)
from nomadpy.feature_state.images import ImageDelete, ImagePush, ImageUpdate
from nomadpy.feature_state.job_policies import JobPolicyDelete, JobPolicyUpsert
from nomadpy.feature_state.kv.commands import (
    KVApply,
    KVReseal,
    LockDelayEnd,
    SessionCreate,
    SessionInvalidate,
)
from nomadpy.feature_state.network.commands import (
    AllocAddressBind,
    ClusterNetworkSet,
    SubnetClaim,
    SubnetRelease,
)
from nomadpy.feature_state.node_pool_scaling.state import PoolScalingSet
from nomadpy.feature_state.recommendations import (
    RecommendationDelete,
    RecommendationUpsert,
    UsageRecord,
)
from nomadpy.feature_state.regions import RegionServersSet, Replicate
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.releases.commands import (
    ReleaseObserve,
    ReleasesDelete,
    ReleaseStage,
    ReleaseUnstage,
    ReleaseWrite,
    StackDelete,
    StackMigrate,
)
from nomadpy.feature_state.run_blobs import RunBlobsDelete, RunBlobsMove, RunBlobsStore
from nomadpy.feature_state.service_faults import ServiceFaultSet
from nomadpy.feature_state.volume_operations.commands import (
    HostVolumeOperationSet,
    HostVolumeOperationsSet,
    VolumeReplicasWrite,
    VolumeReplicationSet,
)
from nomadpy.feature_state.warm_runs import WarmQueueAdvance, WarmRunStart, WorkersReport
from nomadpy.feature_state.web_certificates import WebCertificatesWrite
from nomadpy.fsm import commands as c
from nomadpy.fsm.codec import commands_of
from nomadpy.models.access.auth_method import (
    AssertionKey,
    AuthMethod,
    AuthMethodConfig,
    ClientAssertion,
)
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import Sealed
from nomadpy.models.allocations.allocation import AllocDeploymentStatus, DesiredTransition
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.frameworks.framework import FrameworkTask, TaskStatus
from nomadpy.models.jobs.health import HealthChange, HealthRecord
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.scheduling.deployment import DeploymentState
from nomadpy.server.cluster.events.from_changes import TYPES, PendingEvent, events_of
from tests.support.fsm.command_samples import COMMANDS
from tests.support.fsm.fsm_samples import Machine, alloc, deployment, evaluation, job, node, plan

SAMPLES = {type(command): command for command in COMMANDS}
_SEALED = Sealed("k1", b"n" * 12, b"ciphertext")
_LOCK = "the-id-of-a-lock"


def sample_command(kind: type, **changes: object) -> c.Command:
    """Return a sample command with overrides."""
    return msgspec.structs.replace(SAMPLES[kind], **changes)


_CANARY = alloc(
    "a1",
    deployment_id="d1",
    client_status="running",
    deployment_status=AllocDeploymentStatus(canary=True),
)
_WITH_CANARY = deployment(
    task_groups={"group": DeploymentState(desired_canaries=1, placed_canaries=["a1"])}
)
_METHOD = AuthMethod(
    name="sso",
    type="OIDC",
    config=AuthMethodConfig(
        oidc_client_secret="secret of the client",
        oidc_client_assertion=ClientAssertion(private_key=AssertionKey(pem_key="private key")),
    ),
)
_SERVICE = ServiceRegistration(id="svc1", service_name="web", address="10.0.0.1", port=80)

BEFORE: list[c.Command] = [
    sample_command(c.ClusterMetadataSet),
    c.RootKeyUpsert(key=RootKey(key_id="k1", state="active", signing_key_pem=b"private")),
    c.NodeRegister(node=node(status="ready")),
    sample_command(c.NodePoolUpsert),
    c.JobRegister(job=job(), evaluation=evaluation("e1")),
    c.PlanResults(plans=[plan(_CANARY, deployment=_WITH_CANARY)]),
    c.VariableSet(namespace="default", path="app", sealed=_SEALED),
    c.VariableLock(
        namespace="default", path="lock", sealed=_SEALED, lock_id=_LOCK, ttl=15, delay=0
    ),
    sample_command(c.HostVolumeUpsert),
    sample_command(c.ACLPolicyUpsert),
    sample_command(c.ACLRoleUpsert),
    c.ACLTokenUpsert(
        tokens=[
            msgspec.structs.replace(t, create_index=0)
            for t in sample_command(c.ACLTokenUpsert).tokens
        ]
    ),
    ACLAuthMethodUpsert(methods=[_METHOD]),
    sample_command(ACLBindingRuleUpsert),
    sample_command(c.QuotaUpsert),
    sample_command(JobPolicyUpsert),
    sample_command(FrameworkUpsert),
    sample_command(c.NamespaceUpsert),
    c.ServiceReport(node_id="n1", services={"a1": [_SERVICE]}),
]
_EVAL = evaluation("e9")

EXPECTED: list[tuple[c.Command, str]] = [
    (c.JobRegister(job=job("new"), evaluation=_EVAL), "JobRegistered: Job/new Evaluation/e9"),
    (
        c.JobDeregister(namespace="default", job_id="web", evaluation=_EVAL),
        "JobDeregistered: Job/web Evaluation/e9",
    ),
    (
        c.JobStability(namespace="default", job_id="web", version=0, stable=True),
        "JobStabilityUpdated: Job/web",
    ),
    (c.JobTag(namespace="default", job_id="web", name="golden"), "JobVersionTagged: Job/web"),
    (
        c.JobScale(
            namespace="default",
            job_id="web",
            group="group",
            event=ScalingEvent(count=5),
            job=job(count=5),
            evaluation=_EVAL,
        ),
        "JobRegistered: Job/web Evaluation/e9",
    ),
    (c.NodeRegister(node=node("n2")), "NodeRegistration: Node/n2"),
    (
        c.NodeStatus(node_id="n1", status="down", evaluations=[_EVAL]),
        "NodeStreamEvent: ServiceDeregistration: Node/n1 HostVolume/v1 Evaluation/e9 Service/svc1",
    ),
    (sample_command(c.NodeDrain, evaluations=[]), "NodeDrain: Node/n1"),
    (c.NodeSuspicion(suspect={"n1": True}), "NodeStreamEvent: Node/n1"),
    (c.NodeEligibility(node_id="n1", eligibility="ineligible"), "NodeDrain: Node/n1"),
    (
        c.NodeDeregister(node_ids=["n1"]),
        "NodeDeregistration: ServiceDeregistration: Node/n1 HostVolume/v1 Service/svc1",
    ),
    (c.EvalUpsert(evals=[_EVAL]), "EvaluationUpdated: Evaluation/e9"),
    (c.EvalDelete(eval_ids=["e1"], alloc_ids=["a1"]), ""),
    (
        c.AllocClientUpdate(allocs=[alloc("a1", client_status="running")]),
        "AllocationUpdated: Allocation/a1",
    ),
    (
        c.AllocTransition(transitions={"a1": DesiredTransition(migrate=True)}),
        "AllocationUpdateDesiredStatus: Allocation/a1",
    ),
    (c.PlanResults(plans=[plan(alloc("a2"))]), "PlanResult: Allocation/a2"),
    (
        c.DeploymentUpdate(deployment_id="d1", status="failed"),
        "DeploymentStatusUpdate: Deployment/d1",
    ),
    (
        c.DeploymentAllocHealth(deployment_id="d1", healthy=["a1"]),
        "DeploymentAllocHealth: Allocation/a1 Deployment/d1",
    ),
    (sample_command(c.NodePoolUpsert), "NodePoolUpserted: NodePool/gpu"),
    (c.NodePoolDelete(names=["gpu"]), "NodePoolDeleted: NodePool/gpu"),
    (
        c.SchedulerConfigSet(config=SchedulerConfiguration(scheduler_algorithm="spread")),
        "SchedulerConfigurationUpdated: Operator/scheduler",
    ),
    (
        c.AutopilotConfigSet(config=AutopilotConfiguration(min_quorum=3)),
        "AutopilotConfigurationUpdated: Operator/autopilot",
    ),
    (sample_command(c.RootKeyUpsert), ""),
    (c.RootKeyDelete(key_id="k0"), ""),
    (sample_command(c.ClusterMetadataSet), ""),
    (c.DeploymentDelete(ids=["d1"]), ""),
    (c.JobBatchPurge(jobs=[("default", "web")]), "JobBatchDeregistered: Job/web"),
    (c.ReconcileSummaries(), ""),
    (c.Noop(), ""),
    (
        c.DeploymentPromote(deployment_id="d1", evaluation=_EVAL),
        "DeploymentPromotion: Allocation/a1 Deployment/d1 Evaluation/e9",
    ),
    (
        c.VariableSet(namespace="default", path="new", sealed=_SEALED),
        "VariableUpdated: Variable/new",
    ),
    (c.VariableDelete(namespace="default", path="app"), "VariableDeleted: Variable/app"),
    (
        c.VariableLock(
            namespace="default", path="app", sealed=_SEALED, lock_id=_LOCK, ttl=15, delay=0
        ),
        "VariableUpdated: Variable/app",
    ),
    (
        c.VariableUnlock(namespace="default", path="lock", lock_id=_LOCK, reason="released"),
        "VariableUpdated: Variable/lock",
    ),
    (
        c.VariableReseal(
            variables=[c.Resealed("default", "app", b"n" * 12, Sealed("k1", b"m" * 12, b"data"))]
        ),
        "",
    ),
    (sample_command(c.RestorePart, number=0), ""),
    (sample_command(c.Checkpoint), ""),
    (c.LogFormatSet(version=2), ""),
    (sample_command(c.HostVolumeUpsert), "HostVolumeRegistered: HostVolume/v1"),
    (sample_command(HostVolumeOperationSet), "HostVolumeOperationUpdated: HostVolume/v1"),
    (sample_command(HostVolumeOperationsSet), "HostVolumeOperationUpdated: HostVolume/v1"),
    (sample_command(VolumeReplicationSet), "HostVolumeRegistered: HostVolume/v1"),
    (sample_command(VolumeReplicasWrite), ""),
    (sample_command(c.HostVolumeDelete), "HostVolumeDeleted: HostVolume/v1"),
    (sample_command(c.VolumeClaimDelete), ""),
    (
        sample_command(c.PackedPlans),
        "EvaluationUpdated: PlanResult: Allocation/a1 Allocation/a2 Evaluation/e1 Evaluation/e2 Deployment/d1",
    ),
    (
        c.ACLBootstrap(
            token=msgspec.structs.replace(
                sample_command(c.ACLBootstrap).token,
                accessor_id="t2",
                secret_id="other",
                type="management",
                policies=[],
                roles=[],
                create_index=0,
            ),
            reset=0,
        ),
        "ACLTokenUpserted: ACLToken/t2",
    ),
    (
        c.ACLPolicyUpsert(
            policies=[
                msgspec.structs.replace(sample_command(c.ACLPolicyUpsert).policies[0], name="new")
            ]
        ),
        "ACLPolicyUpserted: ACLPolicy/new",
    ),
    (sample_command(c.ACLPolicyDelete), "ACLPolicyDeleted: ACLPolicy/readonly"),
    (
        c.ACLTokenUpsert(
            tokens=[
                msgspec.structs.replace(sample_command(c.ACLTokenUpsert).tokens[0], name="renamed")
            ]
        ),
        "ACLTokenUpserted: ACLToken/t1",
    ),
    (sample_command(c.ACLTokenDelete, only_expired=False), "ACLTokenDeleted: ACLToken/t1"),
    (
        c.ACLRoleUpsert(
            roles=[
                msgspec.structs.replace(
                    sample_command(c.ACLRoleUpsert).roles[0], description="changed"
                )
            ]
        ),
        "ACLRoleUpserted: ACLRole/r1",
    ),
    (sample_command(c.ACLRoleDelete), "ACLRoleDeleted: ACLRole/r1"),
    (sample_command(c.OneTimeTokenUpsert), ""),
    (sample_command(c.OneTimeTokenDelete, secret_id=""), ""),
    (ACLAuthMethodUpsert(methods=[_METHOD]), "ACLAuthMethodUpserted: ACLAuthMethod/sso"),
    (sample_command(ACLAuthMethodDelete), "ACLAuthMethodDeleted: ACLAuthMethod/sso"),
    (sample_command(ACLBindingRuleUpsert), "ACLBindingRuleUpserted: ACLBindingRule/b1"),
    (sample_command(ACLBindingRuleDelete), "ACLBindingRuleDeleted: ACLBindingRule/b1"),
    (sample_command(c.NamespaceUpsert), ""),
    (sample_command(c.NamespaceDelete), ""),
    (sample_command(c.QuotaUpsert), ""),
    (c.QuotaDelete(names=["none"]), ""),
    (sample_command(c.PeriodicSkip), ""),
    (sample_command(c.NodeAuthoritySet), ""),
    (sample_command(c.JoinTokenUpsert), ""),
    (sample_command(c.JoinTokenUse, role="server"), ""),
    (sample_command(c.JoinTokenDelete), ""),
    (sample_command(c.AgentCertificatesUpsert), ""),
    (sample_command(c.AgentCertificatesDelete), ""),
    (sample_command(c.CertificatesRevoke), ""),
    (sample_command(c.CARotationStart), ""),
    (sample_command(c.CARotationStep), ""),
    (sample_command(JobPolicyUpsert), ""),
    (sample_command(JobPolicyDelete), ""),
    (sample_command(DirectorySet), ""),
    (sample_command(RegionServersSet), ""),
    (sample_command(Replicate), "ACLPolicyUpserted: ACLPolicy/copied"),
    (sample_command(RecommendationUpsert), ""),
    (sample_command(RecommendationDelete), ""),
    (sample_command(UsageRecord), ""),
    (sample_command(PoolScalingSet), ""),
    (sample_command(FrameworkUpsert), ""),
    (sample_command(FrameworkRoleUpsert), ""),
    (sample_command(FrameworkRoleDelete), ""),
    (sample_command(FrameworkAcknowledge), ""),
    (sample_command(ExecutorLaunch), ""),
    (sample_command(ExecutorReport), ""),
    (sample_command(FrameworkKill), "AllocationUpdateDesiredStatus: Allocation/a7"),
    (sample_command(FrameworkDelete), "AllocationUpdateDesiredStatus: Allocation/a7"),
    (
        c.ServiceReport(
            node_id="n1", services={"a1": [msgspec.structs.replace(_SERVICE, id="svc2")]}
        ),
        "ServiceDeregistration: ServiceRegistration: Service/svc1 Service/svc2",
    ),
    (c.ServiceDelete(namespace="default", id="svc1"), "ServiceDeregistration: Service/svc1"),
    (
        c.JobHealthUpdate(changes=[HealthChange(record=HealthRecord(job_id="web"))]),
        "JobHealthUpdated: JobHealth/web",
    ),
    (sample_command(c.HealthNotificationsDelivered), ""),
    (sample_command(KVApply), ""),
    (sample_command(KVReseal), ""),
    (sample_command(c.ClusterSettingsWrite), ""),
    (sample_command(c.RunStart), "JobRegistered: Job/etl/dispatch-1 Evaluation/e9"),
    (sample_command(ReleaseWrite), "JobRegistered: Job/shop-web"),
    (sample_command(ReleasesDelete), ""),
    (sample_command(ReleaseObserve), ""),
    (sample_command(ReleaseStage), ""),
    (sample_command(ReleaseUnstage), ""),
    (sample_command(StackMigrate), ""),
    (sample_command(StackDelete), ""),
    (sample_command(c.RunCancel), ""),
    (sample_command(c.RunsCancel), ""),
    (sample_command(c.RunsRelease), ""),
    (sample_command(WarmRunStart), ""),
    (sample_command(WorkersReport), ""),
    (sample_command(WarmQueueAdvance), ""),
    (sample_command(c.RunsDelete), ""),
    (sample_command(c.RunsArchive), ""),
    (sample_command(c.RunSegmentCompact), ""),
    (sample_command(c.RunSegmentsDelete), ""),
    (sample_command(RunNoticesSent), ""),
    (sample_command(ServiceFaultSet), ""),
    (sample_command(c.ClockRewind), ""),
    (sample_command(BackupRecordsUpdate), ""),
    (sample_command(AlertsUpdate), "AlertUpdated: Alert/a1"),
    (sample_command(AlertChannelSet), ""),
    (sample_command(AlertNoticesUpdate), ""),
    (sample_command(AlertDelivery), ""),
    (sample_command(c.RestartAnnounce), ""),
    (sample_command(c.RestartDelete), ""),
    (sample_command(AlertSilenceSet), ""),
    (sample_command(WebCertificatesWrite), ""),
    (sample_command(ImagePush), ""),
    (sample_command(ImageUpdate), ""),
    (sample_command(ImageDelete), ""),
    (sample_command(RunBlobsStore), ""),
    (sample_command(RunBlobsMove), ""),
    (sample_command(RunBlobsDelete), ""),
    (sample_command(c.LeaseSet), ""),
    (sample_command(CSIVolumeSet), "CSIVolumeRegistered: CSIVolume/db"),
    (sample_command(CSIVolumeDelete), "CSIVolumeDeregistered: CSIVolume/db"),
    (sample_command(CSIAttachmentSet), ""),
    (sample_command(SessionCreate), ""),
    (sample_command(SessionInvalidate), ""),
    (sample_command(LockDelayEnd), ""),
    (sample_command(ClusterNetworkSet), ""),
    (sample_command(SubnetClaim), ""),
    (sample_command(SubnetRelease), ""),
    (sample_command(AllocAddressBind), ""),
    (sample_command(CatalogRegister), "ServiceRegistration: Service/_external:rds:db1"),
    (sample_command(CatalogDeregister), "ServiceDeregistration: Service/_external:rds:db1"),
    (sample_command(CatalogCheckUpdate), "ServiceRegistration: Service/_external:rds:db1"),
]
"""A command, and the type and objects of the events that it causes after BEFORE."""

SECRETS = {"secret of n1", "s1", "other", _LOCK, "secret of the client", "private key"}
"""Values that no event shows."""


_TASK = FrameworkTask(
    namespace="default", framework_id="spark", status=TaskStatus(task_id="t1", alloc_id="a7")
)
_LAUNCH = c.PlanResults(plans=[plan(alloc("a7", job=job()), tasks=[_TASK])])
FIRST = {
    CSIVolumeDelete: sample_command(CSIVolumeSet),
    CSIAttachmentSet: sample_command(CSIVolumeSet),
    SubnetClaim: sample_command(ClusterNetworkSet),
    FrameworkKill: _LAUNCH,
    FrameworkDelete: _LAUNCH,
    CatalogDeregister: sample_command(CatalogRegister),
    CatalogCheckUpdate: sample_command(CatalogRegister),
    c.DeploymentPromote: c.DeploymentAllocHealth(deployment_id="d1", healthy=["a1"]),
}
"""Per-command setup that would change the events of other commands."""


def initial_machine() -> tuple[Machine, list[PendingEvent]]:
    machine, emitted = Machine(), []
    machine.store.subscribe(
        lambda changes: emitted.extend(events_of(changes, machine.store.snapshot()))
    )
    for command in BEFORE:
        machine.run(command)
    return machine, emitted


def format_events(events: list[PendingEvent]) -> str:
    """Format events as in EXPECTED."""
    types = sorted({event.type for event in events})
    return " ".join([f"{t}:" for t in types] + [f"{event.topic}/{event.key}" for event in events])


@pytest.mark.parametrize(("command", "expected"), EXPECTED, ids=lambda value: type(value).__name__)
def test_command_emits_the_expected_events(command: c.Command, expected: str) -> None:
    machine, emitted = initial_machine()
    if type(command) in FIRST:
        machine.run(FIRST[type(command)])
    emitted.clear()
    machine.try_run(command)
    assert format_events(emitted) == expected
    assert {event.index for event in emitted} <= {machine.index}


def test_every_command_has_an_expectation() -> None:
    tested = {type(command) for command, _ in EXPECTED}
    # A restore replaces the whole state: test_event_stream.py.
    assert set(commands_of(SCHEMA)) - tested == {c.Restore}
    assert set(TYPES) <= {kind.__name__ for kind in commands_of(SCHEMA)}


def test_no_event_shows_a_secret() -> None:
    machine, emitted = initial_machine()
    for command, _ in EXPECTED:
        machine.try_run(command)
    assert {event.topic for event in emitted} > {"Node", "Variable", "ACLToken", "ACLAuthMethod"}

    for event in emitted:
        text = event.encoded().decode()
        assert [secret for secret in SECRETS if f'"{secret}"' in text] == [], text
        assert "ciphertext" not in text
        assert b64encode(b"ciphertext").decode() not in text


@pytest.mark.parametrize("purge", [False, True])
def test_only_a_purged_job_is_marked_as_deleted(purge: bool) -> None:
    machine, emitted = initial_machine()
    emitted.clear()
    machine.run(c.JobDeregister(namespace="default", job_id="web", purge=purge))
    (body,) = [event.encoded() for event in emitted if event.topic == "Job"]
    assert (b'"Deleted":true' in body) == purge
