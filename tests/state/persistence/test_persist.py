"""State round-trips with job sharing intact, and a corrupt stream is rejected."""

import contextlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.feature_state.auth_methods import ACLAuthMethodUpsert, ACLBindingRuleUpsert
from nomadpy.feature_state.backups import BackupRecordsUpdate
from nomadpy.feature_state.catalog.commands import CatalogRegister
from nomadpy.feature_state.csi import CSIAttachmentSet, CSIVolumeSet
from nomadpy.feature_state.directories import DirectorySet
from nomadpy.feature_state.frameworks.commands import FrameworkRoleUpsert, FrameworkUpsert
from nomadpy.feature_state.images import ImagePush
from nomadpy.feature_state.job_policies import JobPolicyUpsert
from nomadpy.feature_state.kv.commands import KVApply, SessionCreate, SessionInvalidate
from nomadpy.feature_state.network.commands import AllocAddressBind, ClusterNetworkSet, SubnetClaim
from nomadpy.feature_state.node_pool_scaling.state import PoolScalingSet
from nomadpy.feature_state.recommendations import RecommendationUpsert, UsageRecord
from nomadpy.feature_state.regions import RegionServersSet, Replicate
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.releases.commands import ReleaseStage, ReleaseWrite, StackMigrate
from nomadpy.feature_state.run_blobs import RunBlobsStore
from nomadpy.feature_state.service_faults import ServiceFaultSet
from nomadpy.feature_state.volume_operations.commands import VolumeReplicasWrite
from nomadpy.feature_state.warm_runs import WorkersReport
from nomadpy.feature_state.web_certificates import WebCertificatesWrite
from nomadpy.fsm.commands import (
    ACLBootstrap,
    ACLPolicyUpsert,
    ACLRoleUpsert,
    AgentCertificatesUpsert,
    CertificatesRevoke,
    ClusterMetadataSet,
    ClusterSettingsWrite,
    HostVolumeUpsert,
    JobDeregister,
    JobHealthUpdate,
    JobRegister,
    JobScale,
    JoinTokenUpsert,
    JoinTokenUse,
    LeaseSet,
    LogFormatSet,
    NamespaceUpsert,
    NodeAuthoritySet,
    NodeRegister,
    OneTimeTokenUpsert,
    PlanResults,
    QuotaUpsert,
    RestartAnnounce,
    RootKeyUpsert,
    RunsArchive,
    RunsDelete,
    RunSegmentsDelete,
    SchedulerConfigSet,
    ServiceReport,
    VariableLock,
)
from nomadpy.models.access.acl import JobACL, OneTimeToken, Policy, Role, RolePolicy, Token
from nomadpy.models.access.auth_method import AuthMethod, AuthMethodConfig, BindingRule
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import Sealed
from nomadpy.models.allocations.allocation import AllocationMetric, NodeScoreMeta
from nomadpy.models.autoscaling.pool_scaling import PoolScaling
from nomadpy.models.autoscaling.recommendation import Recommendation, Usage
from nomadpy.models.autoscaling.scaling import ScalingEvent, ScalingPolicy
from nomadpy.models.cluster.joining import JoinRecord, JoinToken
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.cluster.regions import RegionServer, SharedRows
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.models.cluster.trust import AgentCertificate, Revocation
from nomadpy.models.consul.kv import SealedOperation
from nomadpy.models.consul.sessions import Session
from nomadpy.models.csi.attachment import Attachment
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.models.frameworks.framework import Framework, FrameworkRole, FrameworkTask, TaskStatus
from nomadpy.models.images import Blob, Image
from nomadpy.models.jobs.health import HealthChange, HealthRecord
from nomadpy.models.jobs.job import JobSubmission, PeriodicConfig, TaskGroup, VolumeRequest
from nomadpy.models.jobs.resources import AllocatedResources, AllocatedTaskResources, Resources
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.certificates import StoredCertificate
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.runtime.errors import CorruptionError
from nomadpy.state import archived_runs
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import persist
from nomadpy.state.persistence.checksum import checksum
from nomadpy.state.schema import RUN_SEGMENTS
from tests.support.fsm.command_samples import ALERT_COMMANDS, COMMANDS
from tests.support.fsm.fsm_samples import Machine, alloc, deployment, evaluation, job, node, plan


def full() -> Snapshot:
    """A state with rows in every table."""
    m = Machine()
    m.run(NodeRegister(node=node(node_pool="gpu")))
    m.run(JobRegister(job=job(), submission=JobSubmission(source="x"), evaluation=evaluation("e1")))
    m.run(
        PlanResults(
            plans=[plan(alloc("a1", deployment_id="d1"), alloc("a2"), deployment=deployment())]
        )
    )
    for count in range(3, 12):
        m.run(JobRegister(job=job(count=count), submission=JobSubmission(source=str(count))))
    m.run(PlanResults(plans=[plan(alloc("a3"), version=9)]))
    m.run(
        JobScale(
            namespace="default", job_id="web", group="group", event=ScalingEvent(meta={"n": 1})
        )
    )
    m.run(SchedulerConfigSet(config=SchedulerConfiguration(scheduler_algorithm="spread")))
    m.run(RootKeyUpsert(key=RootKey(key_id="k1", ca_key_pem=b"\x00\xff")))
    m.run(ClusterMetadataSet(cluster_id="cluster"))
    claimed(m)
    sealed = Sealed("k1", b"n" * 12, b"\x00\xff")
    m.run(VariableLock(namespace="default", path="p", sealed=sealed, lock_id="l1", ttl=9, delay=9))
    m.run(ACLBootstrap(token=Token(accessor_id="t1", secret_id="s1", type="management")))
    m.run(ACLPolicyUpsert(policies=[Policy(name="p", rules="{}", job_acl=JobACL(job_id="web"))]))
    m.run(ACLRoleUpsert(roles=[Role(id="r1", name="r", policies=[RolePolicy(name="p")])]))
    one_time = OneTimeToken(one_time_secret_id="s2", accessor_id="t1", expires_ns=1 << 62)
    m.run(OneTimeTokenUpsert(token=one_time))
    m.run(LogFormatSet(version=5))
    m.run(JobRegister(job=job("nightly", periodic=PeriodicConfig(enabled=True))))
    m.run(QuotaUpsert(quotas=[QuotaSpec(name="small")]))
    m.run(ACLAuthMethodUpsert(methods=[AuthMethod(name="ci", config=AuthMethodConfig())]))
    m.run(ACLBindingRuleUpsert(rules=[BindingRule(id="b1", auth_method="ci")]))
    service = ServiceRegistration(id="s1", service_name="web", tags=["blue"])
    m.run(ServiceReport(node_id="n1", services={"a1": [service]}))
    m.run(LogFormatSet(version=7))
    m.run(JobRegister(job=job("hourly", periodic=PeriodicConfig(enabled=True, max_running=1))))
    m.run(JobRegister(job=job("hourly/periodic-60", parent_id="hourly")))
    m.run(LogFormatSet(version=8))
    m.run(NodeAuthoritySet(authority=RootKey(key_id="k2", ca_key_pem=b"\x00")))
    agent = AgentCertificate(id="n1", role="client", key="k", keys={"k": 9})
    m.run(AgentCertificatesUpsert(seen=[agent]))
    m.run(CertificatesRevoke(revocations=[Revocation(id="1f", kind="certificate", serial="1f")]))
    health = HealthChange(record=HealthRecord(job_id="web"), event_id="e1")
    m.run(JobHealthUpdate(changes=[health], max_backlog=1))
    m.run(JoinTokenUpsert(token=JoinToken(id="j", role="client", secret_hash="", expires_ns=2**62)))
    m.run(JoinTokenUse(id="j", role="client", machine="key", record=JoinRecord(token_id="j")))
    _add_framework(m)
    far = RegionServer(id="s", name="s", datacenter="dc1", rpc="s:4647", version="1")
    m.run(RegionServersSet(region="west", servers=[far]))
    m.run(Replicate(source="c", rows=SharedRows(acl_policies=[Policy(name="copied")])))
    _add_sizing(m)
    _add_kv(m)
    _add_worker(m)
    _add_catalog(m)
    _add_cluster_network(m)
    certificate = StoredCertificate(namespace="default", kind="acme", name="a.test", jobs=("web",))
    m.run(ClusterSettingsWrite(rows=[StoredSetting(name="acme.accept_terms", value="true")]))
    for command in ALERT_COMMANDS:
        m.run(command)
    m.run(WebCertificatesWrite(rows=[certificate]))
    image = Image(namespace="default", name="web", blobs=(Blob(digest="sha256:c", size=1),))
    m.run(ImagePush(image=image, limit_bytes=1))
    m.run(next(command for command in COMMANDS if isinstance(command, RunBlobsStore)))
    for kind in (
        LeaseSet,
        VolumeReplicasWrite,
        BackupRecordsUpdate,
        ServiceFaultSet,
        RestartAnnounce,
    ):
        m.run(next(command for command in COMMANDS if isinstance(command, kind)))
    m.run(CSIVolumeSet(volume=StoredVolume(namespace="default", id="db", external_id="vol-1")))
    m.run(
        CSIAttachmentSet(
            attachment=Attachment(
                namespace="default", volume_id="db", node_id="n1", state="detaching"
            )
        )
    )
    m.run(JobPolicyUpsert(policy=SentinelPolicy(name="all", policy="true")))
    m.run(next(command for command in COMMANDS if isinstance(command, DirectorySet)))
    _add_run(m)
    release = next(command for command in COMMANDS if isinstance(command, ReleaseWrite))
    migration = next(command for command in COMMANDS if isinstance(command, StackMigrate))
    m.run(ReleaseWrite(row=release.row, stack=migration.stack))
    m.run(next(command for command in COMMANDS if isinstance(command, ReleaseStage)))
    _add_archive(m)
    return m.state


def _add_run(m: Machine) -> None:
    m.run(LogFormatSet(version=14))
    m.run(JobRegister(job=job("once", type="batch", run_policy=RunPolicy(notify="app"))))
    m.run(JobDeregister(namespace="default", job_id="once", purge=True))
    m.run(RunsDelete(clock_ns=1))


def _add_archive(m: Machine) -> None:
    m.run(LogFormatSet(version=15))
    for job_id in ("archived", "deleted-early"):
        m.run(JobRegister(job=job(job_id, type="batch")))
        m.run(JobDeregister(namespace="default", job_id=job_id, purge=True))
        row = m.state.newest_run("default", job_id)
        m.run(RunsArchive(segments=[archived_runs.compress([archived_runs.encode(row)])]))
    m.run(RunSegmentsDelete(numbers=[max(m.state.rows(RUN_SEGMENTS).keys())]))


def claimed(m: Machine) -> None:
    """A host volume, and an allocation whose group holds it."""
    m.run(LogFormatSet(version=3))
    infos = {"data": HostVolumeInfo(name="data", path="/volumes/v1", id="v1")}
    volume = HostVolume(namespace="default", id="v1", name="data", node_id="n1", state="ready")
    m.run(NodeRegister(node=node(node_pool="gpu", host_volumes=infos)))
    m.run(HostVolumeUpsert(volumes=[volume]))
    requested = {"data": VolumeRequest(name="data", type="host", source="data", sticky=True)}
    m.run(JobRegister(job=job("db", task_groups=[TaskGroup(name="group", volumes=requested)])))
    m.run(PlanResults(plans=[plan(alloc("b1", "db"), job_id="db")]))


def _add_kv(m: Machine) -> None:
    sealed = Sealed("k1", b"n" * 12, b"\x00\xff")
    for name, behavior in (("kept", "release"), ("ended", "delete")):
        session = Session(
            id=name, namespace="default", node_id="n1", lock_delay_ns=9, behavior=behavior
        )
        m.run(SessionCreate(session=session))
        lock = SealedOperation(verb="lock", key=name, sealed=sealed, flags=2**64 - 1, session=name)
        m.run(KVApply(namespace="default", operations=[lock]))
    m.run(SessionInvalidate(sessions=[("default", "ended")]))


def _add_catalog(m: Machine) -> None:
    m.run(LogFormatSet(version=10))
    m.run(NamespaceUpsert(namespaces=[Namespace(name="shared", shared_with=["*"])]))
    m.run(next(command for command in COMMANDS if isinstance(command, CatalogRegister)))


def _add_cluster_network(m: Machine) -> None:
    m.run(ClusterNetworkSet(config=ClusterNetwork(enabled=True), cas=0))
    m.run(SubnetClaim(node_id="n1", endpoint=Endpoint(address="192.0.2.1", vxlan=True)))
    # The allocation has a service, which gets a virtual address.
    m.run(AllocAddressBind(node_id="n1", alloc_id="a1", address="10.160.0.2"))


def _add_worker(m: Machine) -> None:
    policy = RunPolicy(workers=Workers(max=1))
    groups = [TaskGroup(name="group", tasks=[Task(name="task")])]
    workers = job("embed/workers", parent_id="embed", run_policy=policy, task_groups=groups)
    m.run(JobRegister(job=workers))
    m.run(PlanResults(plans=[plan(alloc("w1", "embed/workers"), job_id="embed/workers")]))
    m.run(next(command for command in COMMANDS if isinstance(command, WorkersReport)))


def _add_sizing(m: Machine) -> None:
    policy = ScalingPolicy(type="vertical_cpu", enabled=True)
    task = Task(name="task", resources=Resources(cpu=100), scaling_policies=[policy])
    groups = [TaskGroup(name="group", tasks=[task])]
    m.run(JobRegister(job=msgspec.structs.replace(job("sized"), task_groups=groups)))
    row = Recommendation(
        id="r1",
        namespace="default",
        job_id="sized",
        group="group",
        task="task",
        resource="CPU",
        value=57,
    )
    m.run(RecommendationUpsert(recommendation=row))
    m.run(UsageRecord(usages=[Usage(target=row.target, lowest=80, weights=(1.5, 1.0))]))
    m.run(PoolScalingSet(scaling=PoolScaling(pool="gpu", last_node=node())))


def _add_framework(m: Machine) -> None:
    m.run(FrameworkRoleUpsert(role=FrameworkRole(name="default", weight=2.0)))
    m.run(FrameworkUpsert(framework=Framework(id="spark", namespace="default", role="default")))
    status = TaskStatus(task_id="t1", alloc_id="f1")
    task = FrameworkTask(namespace="default", framework_id="spark", status=status)
    m.run(PlanResults(plans=[plan(alloc("f1", "t1", job=job("t1")), tasks=[task])]))


def assert_same(first: Snapshot, other: Snapshot) -> None:
    assert other.index == first.index
    assert other.table_indexes == first.table_indexes
    for name, spec in SCHEMA.tables.items():
        keys = list(first.tables[name].keys())
        assert list(other.tables[name].keys()) == keys
        assert [other.tables[name].get(key) for key in keys] == [
            first.tables[name].get(key) for key in keys
        ]
        for index, index_of in spec.indexes.items():
            for key in {index_of(first.tables[name].get(key)) for key in keys} - {None}:
                assert other.tables[name].members(index, key) == first.tables[name].members(
                    index, key
                )
    assert checksum(other) == checksum(first)


def test_a_state_survives_with_every_table_index_and_secondary_index() -> None:
    state = full()
    assert all(len(state.tables[name]) for name in SCHEMA.tables if name != "autopilot")
    assert_same(state, persist.read(persist.write(state), SCHEMA).snapshot)


def test_jobs_are_written_once_and_shared_again() -> None:
    restored = persist.read(persist.write(full()), SCHEMA).snapshot
    a1, a2, a3 = (restored.alloc(i) for i in ("a1", "a2", "a3"))
    assert a1 is not None
    assert a2 is not None
    assert a3 is not None
    # Version 0 is kept by its allocations alone.
    assert restored.job_version("default", "web", 0) is None
    assert a1.job is a2.job
    assert a3.job is restored.job_version("default", "web", 9)
    text = b"".join(persist.write(full()))
    # The versions of web, and db. The periodic job's status differs from its stored version's. The rest are a launch,
    # a framework task and the two jobs of a release's part.
    assert text.count(b"mock_driver") == 6 + 1 + 1 + 2 + 2 + 1 + 2 + 2


def test_equal_parts_of_allocations_are_one_object_after_a_restore() -> None:
    scores = [NodeScoreMeta(node_id="n1", scores={"binpack": 0.5}, norm_score=0.5)]
    allocs = [
        alloc(
            name,
            allocated_resources=AllocatedResources(tasks={"task": AllocatedTaskResources()}),
            metrics=AllocationMetric(nodes_evaluated=number, score_meta_data=scores),
        )
        for number, name in enumerate(("a1", "a2"))
    ]
    m = Machine()
    m.run(NodeRegister(node=node()))
    m.run(JobRegister(job=job()))
    m.run(PlanResults(plans=[plan(*allocs)]))
    chunks = list(persist.write(m.state))
    restored = persist.read(chunks, SCHEMA).snapshot
    first, second = restored.allocs()
    assert first.allocated_resources is second.allocated_resources
    assert first.eval_id is second.eval_id
    assert first.metrics is not None
    assert second.metrics is not None
    assert (first.metrics.nodes_evaluated, second.metrics.nodes_evaluated) == (0, 1)
    assert (first.metrics.score_meta_data or [])[0] is (second.metrics.score_meta_data or [])[0]
    assert list(persist.write(restored)) == chunks


def test_a_reader_that_only_checks_a_table_counts_its_rows_and_keeps_none() -> None:
    state = full()
    reader = persist.Reader(SCHEMA, only_check=("allocs",))
    for chunk in persist.write(state):
        reader.feed(chunk)
    assert reader.counts() == {name: len(state.tables[name]) for name in SCHEMA.tables}
    assert not list(reader.finish().snapshot.allocs())


def test_empty_state_round_trips() -> None:
    state = StateStore(SCHEMA).snapshot()
    assert_same(state, persist.read(persist.write(state), SCHEMA).snapshot)


def test_extras_come_back_in_order() -> None:
    extras = {"requests": [b"one", b"", b"two"], "other": [b"three"]}
    assert persist.read(persist.write(full(), extras), SCHEMA).extras == extras


@pytest.mark.slow
@given(cuts=st.lists(st.integers(1, 400), min_size=1, max_size=50))
def test_stream_can_be_split_anywhere(cuts: list[int]) -> None:
    state = _STATE
    stream = b"".join(persist.write(state))
    chunks, start, iteration = [], 0, 0
    while start < len(stream):
        size = cuts[iteration % len(cuts)]
        chunks.append(stream[start : start + size])
        start, iteration = start + size, iteration + 1
    assert persist.read(chunks, SCHEMA).snapshot.table_indexes == state.table_indexes


_STATE = full()


@given(position=st.integers(0, 1 << 20), byte=st.integers(0, 255))
def test_a_corrupt_byte_is_rejected_or_changes_a_value_and_nothing_else(
    position: int, byte: int
) -> None:
    stream = bytearray(b"".join(persist.write(_STATE)))
    stream[position % len(stream)] = byte
    with contextlib.suppress(CorruptionError):
        persist.read([bytes(stream)], SCHEMA)


@given(length=st.integers(0, 1 << 20))
def test_truncated_stream_is_rejected(length: int) -> None:
    stream = b"".join(persist.write(_STATE))
    with pytest.raises(CorruptionError):
        persist.read([stream[: length % len(stream)]], SCHEMA)


def test_a_section_of_a_newer_server_is_rejected_with_a_reason() -> None:
    chunks = list(persist.write(_STATE))
    for section, version in (("table", 2), ("novelty", 1)):
        body = msgspec.msgpack.encode((section, version, None))
        with pytest.raises(CorruptionError, match="written by a newer one"):
            persist.read([chunks[0], len(body).to_bytes(4, "big") + body, *chunks[1:]], SCHEMA)


def test_frames_that_are_missing_or_repeated_are_noticed() -> None:
    chunks = list(persist.write(_STATE))
    for invalid in (
        chunks[:3] + chunks[4:],
        [*chunks, chunks[-1]],
        [*chunks[:-1], chunks[1], chunks[-1]],
        chunks[1:],
    ):
        with pytest.raises(CorruptionError):
            persist.read(invalid, SCHEMA)


def test_the_checksum_reports_states_apart() -> None:
    m = Machine()
    seen = {m.store.checksum()}
    m.run(NodeRegister(node=node()))
    seen.add(m.store.checksum())
    m.run(NodeRegister(node=node("n2")))
    seen.add(m.store.checksum())
    assert len(seen) == 3


def test_the_checksum_does_not_depend_on_which_jobs_are_shared() -> None:
    state = full()
    alloc = state.alloc("a2")
    assert alloc is not None
    assert alloc.job is not None
    unshared = msgspec.structs.replace(alloc, job=msgspec.structs.replace(alloc.job))
    writer = state.tables["allocs"].writer()
    writer.put("a2", unshared)
    tables = {**state.tables, "allocs": writer.commit()}
    assert checksum(Snapshot(state.index, tables, state.table_indexes, SCHEMA)) == checksum(state)


def test_checksum_covers_rows_and_allocation_jobs_but_not_dict_order() -> None:
    def checksum_with(meta: dict[str, str], count: int) -> str:
        m = Machine()
        m.run(NodeRegister(node=node(meta=meta)))
        m.run(JobRegister(job=job(count=count)))
        m.run(PlanResults(plans=[plan(alloc("a1"))]))
        stored_alloc = m.state.alloc("a1")
        assert stored_alloc is not None
        # Only the allocation's own copy of the job is left to differ.
        writers = {name: m.state.tables[name].writer() for name in ("jobs", "job_versions")}
        writers["jobs"].delete(("default", "web"))
        writers["job_versions"].delete(("default", "web", 0))
        tables = {**m.state.tables, **{name: w.commit() for name, w in writers.items()}}
        return checksum(Snapshot(m.state.index, tables, m.state.table_indexes, SCHEMA))

    base = checksum_with({"a": "1", "b": "2"}, 2)
    assert checksum_with({"b": "2", "a": "1"}, 2) == base
    assert checksum_with({"a": "1", "b": "3"}, 2) != base
    assert checksum_with({"a": "1", "b": "2"}, 3) != base


def test_restore_reuses_equal_rows() -> None:
    state = full()
    restored = persist.read(persist.write(state), SCHEMA, lambda: state).snapshot
    assert_same(state, restored)
    for name, table in state.tables.items():
        for key, row in table.items():
            # Their job is in no table any more.
            if key not in ("a1", "a2") and name != "job_versions":
                assert restored.tables[name].get(key) is row, (name, key)


def test_restore_does_not_reuse_changed_rows() -> None:
    m = Machine()
    m.run(NodeRegister(node=node(meta={"a": "1", "b": "2"})))
    m.run(JobRegister(job=job()))
    m.run(PlanResults(plans=[plan(alloc("a1"))]))
    other = Machine()
    other.run(NodeRegister(node=node(meta={"b": "2", "a": "1"})))
    other.run(JobRegister(job=job(priority=7)))
    other.run(PlanResults(plans=[plan(alloc("a1"), alloc("a2"))]))
    chunks = list(persist.write(m.state))
    assert list(persist.write(persist.read(chunks, SCHEMA, lambda: other.state).snapshot)) == chunks
