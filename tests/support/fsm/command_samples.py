"""A fully populated sample of each command. `python -m tests.support.fsm.command_samples` records missing cases.

A recorded case must decode forever, so it is never rewritten. When a command gains a field, its sample keeps that
field's default.
"""

from pathlib import Path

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
from nomadpy.fsm.codec import encode_entry
from nomadpy.fsm.packing import pack
from nomadpy.models.access.acl import JobACL, OneTimeToken, Policy, Role, RolePolicy, Token
from nomadpy.models.access.auth_method import (
    AssertionKey,
    AuthMethod,
    AuthMethodConfig,
    BindingRule,
    ClientAssertion,
)
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.namespace import Namespace, NamespaceCapabilities, Places
from nomadpy.models.access.root_key import RootKey, WrappedSecrets
from nomadpy.models.access.variable import Sealed
from nomadpy.models.allocations.allocation import AllocationMetric, DesiredTransition, NodeScoreMeta
from nomadpy.models.allocations.lease import Lease
from nomadpy.models.autoscaling.pool_scaling import NodeAddition, PoolScaling
from nomadpy.models.autoscaling.recommendation import Recommendation, Usage
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.cluster.alerts import Alert, AlertSilence, Notice, StoredChannel
from nomadpy.models.cluster.backups import BackupRecord
from nomadpy.models.cluster.directory import DirectoryRecord
from nomadpy.models.cluster.joining import JoinToken
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.cluster.regions import RegionServer, SharedRows
from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.models.cluster.trust import AgentCertificate, Revocation, TlsReport
from nomadpy.models.consul.catalog import (
    CheckState,
    ExternalService,
    NodeEntry,
    Registration,
    Removal,
    ServiceDetails,
    TaggedAddress,
)
from nomadpy.models.consul.kv import SealedOperation
from nomadpy.models.consul.sessions import Session
from nomadpy.models.csi.attachment import Attachment, Claim
from nomadpy.models.csi.volume import CSIVolumeCapability, StoredVolume
from nomadpy.models.faults import ServiceFault, StoredFault
from nomadpy.models.frameworks.framework import (
    Framework,
    FrameworkRole,
    Reservation,
    Size,
    TaskStatus,
)
from nomadpy.models.images import Blob, Image
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.health import HealthChange, HealthRecord, JobHealth, LastRun
from nomadpy.models.jobs.job import JobSubmission
from nomadpy.models.jobs.resources import RequestedDevice
from nomadpy.models.jobs.run import RunRequest, WarmRun
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.jobs.workers import Outcome, WorkerUpdate
from nomadpy.models.network.certificates import StoredCertificate
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeCapability
from nomadpy.models.nodes.node import DrainStrategy, NodeEvent, NodePool
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_replica import ReplicaGeneration, ReplicationPolicy, VolumeReplica
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec, QuotaStorage
from nomadpy.models.scheduling.plan import AllocStop, DeploymentStatusUpdate
from nomadpy.models.stacks.history import JobRelease, Release, ReleaseList
from nomadpy.models.stacks.observations import Observation, Tally
from nomadpy.models.stacks.parts import JobStart, ReleasePart
from nomadpy.models.stacks.release import ServiceRollout, StackRelease, StagedJob, StoredRelease
from nomadpy.models.stacks.stack import StoredStack
from tests.support.fsm.fsm_samples import alloc, deployment, evaluation, job, node, plan

CASES = Path(__file__).parents[2] / "fsm/cases"

_EVENT = NodeEvent(message="m", subsystem="s", details={"a": "b"}, timestamp="2026-11-23T00:16:52Z")
_SEALED = Sealed("k1", b"n" * 12, b"ciphertext")
_ALERT = Alert(
    id="a1",
    kind="node-lost",
    severity="critical",
    namespace="",
    subject="host/n1",
    cause="down",
    next_step="start it",
)
_NOTICE = Notice(
    channel=("*", "ops"),
    incident="i1",
    alerts=(_ALERT,),
    alert_ids=("a1",),
    severity="critical",
    time=1,
)
ALERT_COMMANDS = [
    AlertsUpdate(changes=[("a1", _ALERT), ("a2", None)]),
    AlertChannelSet(
        key=("*", "ops"),
        channel=StoredChannel(
            namespace="*", name="ops", type="webhook", scheme="https", sealed=_SEALED
        ),
    ),
    AlertNoticesUpdate(changes=[(_NOTICE.key, _NOTICE)]),
    AlertDelivery(channel=("*", "ops"), revisions={"i1": 1}),
    AlertSilenceSet(
        key=("*", "s1"), silence=AlertSilence(id="s1", namespace="*", subject="*", end_time=2)
    ),
]
_EVALS = [evaluation("e1"), evaluation("e2", status="blocked")]
_METRIC = AllocationMetric(
    nodes_evaluated=2,
    score_meta_data=[NodeScoreMeta(node_id="n1", scores={"binpack": 0.25}, norm_score=0.25)],
)
_TOKEN = Token(
    accessor_id="t1",
    secret_id="s1",
    type="client",
    name="reader",
    policies=["readonly"],
    roles=["r1"],
    is_global=True,
    create_time=5,
    expires_ns=9,
    ttl=4,
    hash="digest",
    create_index=3,
)

COMMANDS: list[c.Command] = [
    c.JobRegister(
        job=job(),
        submission=JobSubmission(
            source="job {}", format="hcl2", variable_flags={"a": "b"}, variables="c=d"
        ),
        evaluation=evaluation("e1"),
        enforce_index=7,
    ),
    c.JobDeregister(namespace="default", job_id="web", purge=True, evaluation=evaluation("e1")),
    c.JobStability(namespace="default", job_id="web", version=3, stable=True),
    c.JobTag(
        namespace="default", job_id="web", version=3, name="golden", description="good", unset=True
    ),
    c.JobScale(
        namespace="default",
        job_id="web",
        group="group",
        job=job(count=5),
        event=ScalingEvent(count=5, previous_count=2, message="more", meta={"by": "hand"}),
        evaluation=evaluation("e1"),
        enforce_index=7,
    ),
    c.NodeRegister(node=node()),
    c.NodeStatus(node_id="n1", status="down", event=_EVENT, evaluations=_EVALS),
    c.NodeDrain(
        node_id="n1",
        drain=DrainStrategy(deadline=60_000_000_000, ignore_system_jobs=True),
        mark_eligible=True,
        meta={"reason": "kernel"},
        event=_EVENT,
        evaluations=_EVALS,
        last_drain_status="draining",
        accessor_id="someone",
    ),
    c.NodeEligibility(node_id="n1", eligibility="eligible", event=_EVENT, evaluations=_EVALS),
    c.NodeDeregister(node_ids=["n1", "n2"], evaluations=_EVALS),
    c.EvalUpsert(evals=_EVALS),
    c.EvalDelete(eval_ids=["e1"], alloc_ids=["a1"]),
    c.AllocClientUpdate(allocs=[alloc("a1", client_status="running")], evaluations=_EVALS),
    c.AllocTransition(transitions={"a1": DesiredTransition(migrate=True)}, evaluations=_EVALS),
    c.PlanResults(
        plans=[
            plan(
                alloc("a1", deployment_id="d1"),
                stops=[
                    AllocStop(alloc_id="a2", node_id="n1", description="why", client_status="lost")
                ],
                deployment=deployment(),
                deployment_updates=[
                    DeploymentStatusUpdate(deployment_id="d0", status="cancelled", description="x")
                ],
                evaluations=_EVALS,
            )
        ]
    ),
    c.DeploymentUpdate(
        deployment_id="d1", status="failed", description="x", evaluation=evaluation("e1"), job=job()
    ),
    c.DeploymentAllocHealth(
        deployment_id="d1",
        healthy=["a1"],
        unhealthy=["a2"],
        status="failed",
        description="x",
        evaluation=evaluation("e1"),
        job=job(),
    ),
    c.NodePoolUpsert(pools=[NodePool(name="gpu", description="gpu machines", meta={"team": "ml"})]),
    c.NodePoolDelete(names=["gpu"], region="eu"),
    c.SchedulerConfigSet(config=SchedulerConfiguration(scheduler_algorithm="spread"), cas=7),
    c.AutopilotConfigSet(config=AutopilotConfiguration(min_quorum=3), cas=7),
    c.RootKeyUpsert(
        key=RootKey(key_id="k1", signing_key_pem=b"a", ca_certificate_pem=b"b", ca_key_pem=b"c")
    ),
    c.RootKeyDelete(key_id="k1"),
    c.ClusterMetadataSet(cluster_id="cluster"),
    c.DeploymentDelete(ids=["d1"]),
    c.JobBatchPurge(jobs=[("default", "web")]),
    c.ReconcileSummaries(),
    c.Noop(),
    c.DeploymentPromote(deployment_id="d1", groups=["group"], evaluation=evaluation("e1")),
    c.VariableSet(namespace="default", path="app/config", sealed=_SEALED, cas=7, lock_id="l1"),
    c.VariableDelete(namespace="default", path="app/config", cas=7),
    c.VariableLock(
        namespace="default",
        path="app/config",
        sealed=_SEALED,
        lock_id="l1",
        ttl=15_000_000_000,
        delay=1_000_000_000,
        keep=True,
        held_id="l0",
    ),
    c.VariableUnlock(namespace="default", path="app/config", lock_id="l1", reason="expired"),
    c.VariableReseal(
        variables=[c.Resealed("default", "app/config", b"n" * 12, Sealed("k2", b"m" * 12, b"data"))]
    ),
    c.RestorePart(restore_id="r1", number=2, data=b"piece"),
    c.Restore(restore_id="r1", parts=3, sha256="ab" * 32),
    c.Checkpoint(),
    c.LogFormatSet(version=2),
    c.HostVolumeUpsert(
        volumes=[
            HostVolume(
                namespace="default",
                id="v1",
                name="data",
                plugin_id="mkdir",
                node_pool="default",
                node_id="n1",
                constraints=[Constraint(l_target="${meta.rack}", r_target="r1", operand="=")],
                requested_capacity_min_bytes=1,
                requested_capacity_max_bytes=2,
                capacity_bytes=2,
                requested_capabilities=[
                    HostVolumeCapability(
                        attachment_mode="file-system", access_mode="single-node-writer"
                    )
                ],
                parameters={"mode": "0750"},
                host_path="/volumes/v1",
                state="ready",
            )
        ]
    ),
    c.HostVolumeDelete(namespace="default", ids=["v1"]),
    c.VolumeClaimDelete(claim_id="c1"),
    c.PackedPlans(
        plans=[
            pack(
                plan(
                    alloc("a1", deployment_id="d1", metrics=_METRIC),
                    alloc("a2", deployment_id="d1"),
                    stops=[AllocStop(alloc_id="a3", node_id="n1", description="why")],
                    evaluations=_EVALS,
                )
            )
        ]
    ),
    c.ACLBootstrap(token=_TOKEN, reset=7),
    c.ACLPolicyUpsert(
        policies=[
            Policy(
                name="readonly",
                description="read jobs",
                rules='namespace "default" { policy = "read" }',
                job_acl=JobACL(namespace="default", job_id="web", group="group", task="task"),
                hash="digest",
            )
        ]
    ),
    c.ACLPolicyDelete(names=["readonly"]),
    c.ACLTokenUpsert(tokens=[_TOKEN]),
    c.ACLTokenDelete(accessor_ids=["t1"], only_expired=True),
    c.ACLRoleUpsert(
        roles=[
            Role(
                id="r1",
                name="readers",
                description="all readers",
                policies=[RolePolicy(name="readonly")],
                hash="digest",
            )
        ]
    ),
    c.ACLRoleDelete(ids=["r1"]),
    c.OneTimeTokenUpsert(
        token=OneTimeToken(one_time_secret_id="s2", accessor_id="t1", expires_ns=9)
    ),
    c.OneTimeTokenDelete(secret_id="s2"),
    ACLAuthMethodUpsert(
        methods=[
            AuthMethod(
                name="sso",
                type="OIDC",
                token_locality="local",
                token_name_format="${value.user}",
                max_token_ttl=3_600_000_000_000,
                default=True,
                config=AuthMethodConfig(
                    jwt_validation_pub_keys=["pem"],
                    jwks_url="https://idp.example/keys",
                    oidc_discovery_url="https://idp.example",
                    oidc_client_id="client",
                    oidc_client_secret="secret",
                    oidc_client_assertion=ClientAssertion(
                        audience=["https://idp.example"],
                        key_source="private_key",
                        key_algorithm="RS256",
                        private_key=AssertionKey(
                            pem_key="pem",
                            pem_key_file="/key",
                            key_id_header="x5t",
                            key_id="k1",
                            pem_cert="pem",
                            pem_cert_file="/cert",
                        ),
                        extra_headers={"typ": "JWT"},
                    ),
                    oidc_enable_pkce=True,
                    oidc_disable_user_info=True,
                    oidc_scopes=["groups"],
                    bound_audiences=["client"],
                    bound_issuer=["https://idp.example"],
                    allowed_redirect_uris=["http://localhost:4649/oidc/callback"],
                    discovery_ca_pem=["pem"],
                    jwks_ca_cert="pem",
                    signing_algs=["RS256"],
                    expiration_leeway=1,
                    not_before_leeway=2,
                    clock_skew_leeway=3,
                    claim_mappings={"sub": "user"},
                    list_claim_mappings={"/groups": "groups"},
                    verbose_logging=True,
                ),
                hash="digest",
            )
        ]
    ),
    ACLAuthMethodDelete(names=["sso"]),
    ACLBindingRuleUpsert(
        rules=[
            BindingRule(
                id="b1",
                description="all engineers",
                auth_method="sso",
                selector='"engineering" in list.groups',
                bind_type="role",
                bind_name="${value.team}",
                hash="digest",
            )
        ]
    ),
    ACLBindingRuleDelete(ids=["b1"]),
    c.NamespaceUpsert(
        namespaces=[
            Namespace(
                name="team-a",
                description="a team",
                quota="small",
                capabilities=NamespaceCapabilities(
                    enabled_task_drivers=["docker"], disabled_network_modes=["host"]
                ),
                node_pool_configuration=Places(default="gpu", allowed=["gpu*"]),
                meta={"owner": "a"},
                hash="digest",
            )
        ]
    ),
    c.NamespaceDelete(names=["team-a"], region="eu"),
    c.QuotaUpsert(
        quotas=[
            QuotaSpec(
                name="small",
                description="for tests",
                limits=[
                    QuotaLimit(
                        region="eu",
                        region_limit=QuotaResources(
                            cpu=1,
                            cores=2,
                            memory_mb=3,
                            memory_max_mb=4,
                            devices=[RequestedDevice(name="nvidia/gpu", count=5)],
                            storage=QuotaStorage(variables_mb=6, host_volumes_mb=7),
                            allocations=-1,
                        ),
                        variables_limit=6,
                        hash="digest",
                    )
                ],
                hash="digest",
            )
        ]
    ),
    c.QuotaDelete(names=["small"]),
    c.PeriodicSkip(namespace="default", job_id="nightly", launch_ns=1_795_393_200_000_000_000),
    c.ServiceReport(
        node_id="n1",
        services={
            "a1": [
                ReportedService(
                    id="_nomad-task-a1-group-web-web-http",
                    service_name="web",
                    namespace="default",
                    node_id="n1",
                    datacenter="dc1",
                    job_id="web",
                    alloc_id="a1",
                    tags=["blue"],
                    address="10.0.0.1",
                    port=8080,
                    status="failure",
                )
            ]
        },
        whole=True,
    ),
    c.ServiceDelete(namespace="default", id="_nomad-task-a1-group-web-web-http"),
    c.NodeAuthoritySet(
        authority=RootKey(
            key_id="a1",
            create_time=4,
            ca_certificate_pem=b"certificate",
            wrapped=WrappedSecrets(
                provider="aead", kek_id="", nonce=b"n" * 12, data=b"ciphertext", kek=b"k" * 32
            ),
        )
    ),
    c.JoinTokenUpsert(
        token=JoinToken(
            id="j1",
            role="server",
            secret_hash="digest",
            expires_ns=9,
            uses=2,
            machines=("m1",),
            joined=1,
        )
    ),
    c.JoinTokenDelete(id="j1"),
    c.JoinTokenUse(id="j1", role="client", machine="m2"),
    FrameworkUpsert(
        framework=Framework(
            id="spark", namespace="default", role="default", task_size=Size(1, 2, 3)
        )
    ),
    FrameworkDelete(key=("default", "spark"), reason="torn down"),
    FrameworkRoleUpsert(
        role=FrameworkRole(
            name="data",
            weight=2.0,
            namespaces=["*"],
            reservations=[Reservation(node_id="n1", resources=Size(1, 2, 3))],
        )
    ),
    FrameworkRoleDelete(name="data"),
    FrameworkKill(key=("default", "spark"), task_id="t1"),
    FrameworkAcknowledge(key=("default", "spark"), sequences={"t1": 7}),
    ExecutorLaunch(key=("default", "spark"), executor_id="e1", tasks={"t1": "data"}),
    ExecutorReport(
        key=("default", "spark"), status=TaskStatus(task_id="t1", state="finished", alloc_id="a1")
    ),
    JobPolicyUpsert(policy=SentinelPolicy(name="low", policy="job.Priority < 70")),
    JobPolicyDelete(name="low"),
    RegionServersSet(
        region="west",
        servers=[
            RegionServer(id="s1", name="one", datacenter="dc1", rpc="10.0.0.1:4647", version="1")
        ],
    ),
    Replicate(
        source="cluster",
        rows=SharedRows(acl_policies=[Policy(name="copied")]),
        dropped=[("namespaces", "old")],
    ),
    RecommendationUpsert(
        recommendation=Recommendation(
            id="r1",
            namespace="default",
            job_id="web",
            group="group",
            task="task",
            resource="CPU",
            value=57,
        )
    ),
    RecommendationDelete(ids=["r1"]),
    UsageRecord(
        usages=[
            Usage(
                target=("default", "web", "group", "task", "CPU"),
                lowest=80,
                weights=(1.5, 1.0),
                peaks=(49.0,),
            )
        ]
    ),
    PoolScalingSet(scaling=PoolScaling(pool="gpu", addition=NodeAddition(id="q1", count=2))),
    c.AgentCertificatesUpsert(
        seen=[
            AgentCertificate(
                id="n1",
                role="client",
                name="one",
                key="k1",
                keys={"k1": 9},
                report=TlsReport(serial="1f", issuer="ca1", trusted=("ca1",), auto_renew=True),
            )
        ]
    ),
    c.AgentCertificatesDelete(ids=["n1"]),
    c.CertificatesRevoke(
        revocations=[Revocation(id="1f", kind="certificate", name="cli", keys=("k9",), serial="1f")]
    ),
    c.CARotationStart(
        ca=RootKey(key_id="a2", create_time=5, ca_certificate_pem=b"next"),
        link=b"link",
        replaces=b"certificate",
        skip_offline=True,
    ),
    c.CARotationStep(phase="trust", start_time=5),
    c.JobHealthUpdate(
        changes=[
            HealthChange(
                record=HealthRecord(
                    namespace="default",
                    job_id="backup",
                    job_create_index=3,
                    health=JobHealth(state="failed", since=5, last_run=LastRun(job_id="backup/1")),
                    previous_state="succeeded",
                ),
                replaces=7,
                event_id="e1",
            )
        ],
        region="global",
        max_backlog=10,
    ),
    c.HealthNotificationsDelivered(through=4),
    KVApply(
        namespace="default",
        operations=[
            SealedOperation(
                verb="lock",
                key="service/db/leader",
                sealed=Sealed("key-1", b"n" * 12, b"ciphertext"),
                flags=2**64 - 1,
                session="session-1",
                unchanged_at=7,
            ),
            SealedOperation(verb="check-index", key="service/db/config", index=5),
        ],
        transaction=True,
    ),
    KVReseal(entries=[c.Resealed("default", "a", b"o" * 12, Sealed("key-2", b"n" * 12, b"new"))]),
    SessionCreate(
        session=Session(
            id="session-1",
            namespace="default",
            name="db",
            node="node-1",
            node_id="n1",
            lock_delay_ns=5,
            behavior="delete",
            ttl="10s",
            ttl_ns=10_000_000_000,
            node_checks=("serfHealth",),
            service_checks=("service:db",),
        )
    ),
    SessionInvalidate(sessions=[("default", "session-1")]),
    LockDelayEnd(delays=[("default", "service/db/leader", 9)]),
    CatalogRegister(
        change=Registration(
            namespace="default",
            node="rds",
            entry=NodeEntry(namespace="default", name="rds", address="10.1.1.1", meta={"az": "a"}),
            service=ExternalService(
                id="db1",
                name="db",
                tags=["primary"],
                port=5432,
                details=ServiceDetails(
                    meta={"version": "17"},
                    tagged_addresses={"wan": TaggedAddress(address="192.0.2.1", port=5432)},
                    passing_weight=5,
                ),
            ),
            checks=[("db1", CheckState(id="service:db1", ttl_s=10.0, deregister_after_s=60.0))],
            replace_checks=True,
        ),
        permitted=["db"],
    ),
    CatalogDeregister(
        change=Removal(namespace="default", node="rds", service_id="db1"),
        permitted=["db"],
        if_critical="service:db1",
    ),
    CatalogCheckUpdate(
        namespace="default", node="rds", check_id="service:db1", status="passing", output="ok"
    ),
    ClusterNetworkSet(config=ClusterNetwork(enabled=True, allow_unencrypted=True), cas=0),
    SubnetClaim(node_id="n1", endpoint=Endpoint(address="192.0.2.1", vxlan=True)),
    SubnetRelease(subnets=[]),
    WebCertificatesWrite(
        rows=[
            StoredCertificate(
                namespace="default",
                kind="acme",
                name="www.example.org",
                jobs=("web",),
                uploaded="shop",
                chain_pem="pem",
                sealed=Sealed("key-1", b"n" * 12, b"ciphertext"),
                dns_names=("www.example.org",),
                issuer="https://acme.example/directory",
                not_before_ns=1,
                not_after_ns=2,
                error="validation failed",
                attempts=3,
                retry_ns=4,
                is_rate_limited=True,
            )
        ],
        deleted=[("default", "cluster", "old.example.org")],
    ),
    AllocAddressBind(node_id="n1", alloc_id="a1", address="10.160.0.2"),
    CSIVolumeSet(
        volume=StoredVolume(
            namespace="default",
            id="db",
            plugin_id="ebs",
            plugin_namespace="default",
            external_id="vol-1",
            capacity=1 << 30,
            requested_capabilities=[
                CSIVolumeCapability(access_mode="single-node-writer", attachment_mode="file-system")
            ],
        )
    ),
    CSIVolumeDelete(namespace="default", volume_id="db", force=True),
    CSIAttachmentSet(
        attachment=Attachment(
            namespace="default",
            volume_id="db",
            node_id="n1",
            state="attached",
            claims=(
                Claim(
                    alloc_id="a1",
                    name="data",
                    access_mode="single-node-writer",
                    attachment_mode="file-system",
                    writes=True,
                    granted=True,
                ),
            ),
            generation=7,
            external_node_id="i-1",
            uses_controller=True,
            publish_context={"device": "/dev/xvdb"},
        )
    ),
    HostVolumeOperationSet(
        namespace="default",
        id="v1",
        before=None,
        after=VolumeOperation(id="o1", kind="move", step="cleanup", backup_id="b1", node_id="n1"),
        restore_incomplete=False,
        node_id="n2",
        node_pool="default",
        host_path="/volumes/v1",
        capacity_bytes=1,
    ),
    ImagePush(
        image=Image(
            namespace="default",
            name="web",
            blobs=(Blob(digest="sha256:c", size=1), Blob(digest="sha256:l", size=2)),
            upload_node="n1",
            push_time=3,
        ),
        limit_bytes=4,
    ),
    ImageUpdate(
        key=("default", "web", "sha256:c"),
        create_index=1,
        added="n1",
        removed=["n2"],
        unused_since=0,
    ),
    ImageDelete(key=("default", "web", "sha256:c"), modify_index=2),
    c.LeaseSet(
        alloc_id="a1",
        lease=Lease(
            alloc_id="a1",
            namespace="default",
            node_id="n1",
            stops_within_s=15.0,
            guards=("host:data",),
        ),
    ),
    c.ClusterSettingsWrite(rows=[StoredSetting(name="acme.accept_terms", value="true")]),
    c.NodeSuspicion(suspect={"n1": True}),
    *sorted(ALERT_COMMANDS, key=lambda command: command.__struct_config__.tag),
    HostVolumeOperationsSet(
        changes=[
            HostVolumeOperationSet(
                namespace="default",
                id="v1",
                before=None,
                after=VolumeOperation(
                    id="o2",
                    kind="recover",
                    step="create",
                    node_id="n2",
                    volume_ids=("v1",),
                    generation=ReplicaGeneration(id="g1", epoch=1, time=2, size_bytes=3),
                    automatic=True,
                ),
            )
        ]
    ),
    VolumeReplicationSet(namespace="default", policies={"v1": ReplicationPolicy()}),
    VolumeReplicasWrite(added=[VolumeReplica(namespace="default", volume_id="v1", node_id="n2")]),
    BackupRecordsUpdate(
        changes=[
            (
                ("state", "", ""),
                BackupRecord(kind="state", namespace="", id="", name="", backup_time=1),
            ),
            (("volume", "default", "v1"), None),
        ]
    ),
    ServiceFaultSet(
        row=StoredFault(
            status=ServiceFault(id="f1", namespace="default", fault="cut", job="web"),
            node_ids=("n1",),
        )
    ),
    c.ClockRewind(tables=["evals"]),
    c.RunStart(
        job=job("etl/dispatch-1", type="batch", parent_id="etl", dispatched=True),
        evaluation=evaluation("e9", job_id="etl/dispatch-1"),
        request=RunRequest(meta={"day": "monday"}, count=2),
        idempotency_key="key",
        fingerprint="digest",
        size=1000,
    ),
    c.RunCancel(run_id="r1", evaluation=evaluation("e9")),
    c.RunsDelete(run_ids=["r1"], clock_ns=600),
    RunNoticesSent(channel=("default", "app"), delivered=["r1"], failed="r2", error="timed out"),
    RunBlobsStore(
        namespace="default",
        blobs=[Blob(digest="sha256:c", size=3)],
        nodes=["n1"],
        limit_bytes=100,
        alloc_id="a1",
        is_stdout=True,
    ),
    RunBlobsMove(namespace="default", digests=["sha256:c"], nodes=["n1", "n2"]),
    RunBlobsDelete(keys=[("default", "sha256:c")], unused_index=2),
    ReleaseWrite(
        row=StoredRelease(
            release=StackRelease(
                id="l1",
                namespace="default",
                stack="shop",
                number=1,
                services=(ServiceRollout(job_id="shop-web", state="started"),),
            )
        ),
        registrations=[c.JobRegister(job=job("shop-web"), enforce_index=0)],
        withdrawn=[("shop-web", 3)],
    ),
    ReleasesDelete(release_ids=["l1"]),
    c.RunsCancel(
        run_ids=["r1"], evaluations={"r1": evaluation("e9")}, only_queued=True, missed_start=True
    ),
    WarmRunStart(
        run_id="r2",
        job=("default", "web"),
        group="group",
        priority=50,
        warm=WarmRun(task="task", job_index=4, time_limit_ns=5, retries=2, retry_delay_ns=3),
        request=RunRequest(meta={"n": "1"}),
        idempotency_key="key",
        fingerprint="f",
        size=4000,
    ),
    WorkersReport(
        node_id="n1",
        updates=[
            WorkerUpdate(alloc_id="w1", session="s1", availability="ready"),
            WorkerUpdate(
                alloc_id="w1",
                session="s1",
                outcome=Outcome(run_id="r2", execution=1, ending="failed", reason="status 500"),
            ),
        ],
    ),
    WarmQueueAdvance(job=("default", "web"), resumed={"r2": 1}),
    c.RunsArchive(segments=[b"compressed runs"], oversized=["r2"]),
    c.RunSegmentCompact(number=512, erased=(0, 7), data=b"compressed runs"),
    c.RunSegmentsDelete(numbers=[512, 513]),
    ReleaseObserve(
        release_id="l1",
        observation=Observation(
            time=1,
            stage="watch",
            tallies=(Tally(service="web", path="GET shop/", requests=9, errors={"1a2b": 2}),),
            failing_urls={"https://shop/": 500},
        ),
    ),
    ReleaseStage(
        part=ReleasePart(
            write_id="w1",
            number=1,
            starts=(JobStart(staged=StagedJob(job=job("shop-web")), enforce_index=0),),
            waiting=(StagedJob(job=job("shop-db")),),
        )
    ),
    ReleaseUnstage(write_ids=["w1"]),
    StackMigrate(
        stack=StoredStack(namespace="default", name="shop").with_history(
            ReleaseList([Release(1, 5, "deployed", "added web", {"web": JobRelease(4, "ab")})])
        ),
        record=c.VariableSet(namespace="default", path="nomad/jobs/~stack-shop", sealed=_SEALED),
    ),
    StackDelete(namespace="default", name="gone"),
    c.RestartAnnounce(
        restart=AnnouncedRestart(
            id="0123abcd", host="db1", start_time=1, end_time=2, keeps_tasks=True, comment="upgrade"
        )
    ),
    c.RestartDelete(id="0123abcd"),
    DirectorySet(record=DirectoryRecord(name="acme", created={"namespace/staging": "12"})),
    c.RunsRelease(run_ids=["r1"], hold="time"),
]


def entry_of(command: c.Command) -> c.Entry:
    """The entry that a command's case holds."""
    return c.Entry(request_id="request", now_ns=1_795_393_293_000_000_000, command=command)


def case_of(command: c.Command) -> Path:
    """Return the path of a command's case: a hex dump named after its tag and name."""
    kind = type(command)
    return CASES / f"{kind.__struct_config__.tag:02d}-{kind.__name__}.hex"


if __name__ == "__main__":
    for sample in COMMANDS:
        if not case_of(sample).exists():
            text = encode_entry(entry_of(sample)).hex()
            lines = [text[start : start + 100] for start in range(0, len(text), 100)]
            case_of(sample).write_text("\n".join(lines) + "\n")
            print(f"wrote {case_of(sample).name}")
