"""The archive changes where results are stored, and nothing that a reader can see."""

import random
import zlib

import pytest

from nomadpy.feature_state.alerts import RunNoticesSent
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.run_blobs import RunBlobsStore
from nomadpy.fsm import commands
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run import RETENTION_TICK_NS, STATES
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.raft.config import RaftConfig
from nomadpy.runtime.errors import ConflictError
from nomadpy.server.storage.run_files import decide
from nomadpy.server.workloads.runs import archive_plan
from nomadpy.server.workloads.runs.history import Listing, list_runs
from nomadpy.state import archived_runs, run_locator, schema
from nomadpy.state.archived_runs import history_key
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import values
from nomadpy.state.tables import run_limits, runs
from tests.support.fsm.fsm_samples import Machine, job, node
from tests.support.fsm.warm_results import NODE_ID, add_job, outcome, report, start, upkeep

WORK = ("default", "work")
NOTIFYING = ("default", "notifying")
OTHER = ("other", "work")
JOBS = (WORK, NOTIFYING, OTHER)
DIGESTS = [f"sha256:{number}" for number in range(30)]


@pytest.fixture(autouse=True)
def few_rows(monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 30_000)
    monkeypatch.setattr(archive_plan, "SPARED_RESULTS", 2)


def machine():
    m = Machine()
    m.run(commands.ClusterMetadataSet(cluster_id="c", log_format=15))
    m.run(commands.NodeRegister(node=node(NODE_ID)))
    m.run(commands.NamespaceUpsert(namespaces=[Namespace(name="other")]))
    apply_all(m, add_job(WORK, retention=6 * RETENTION_TICK_NS))
    apply_all(m, add_job(NOTIFYING, notify="app"))
    apply_all(m, add_job(OTHER))
    return m


def apply_all(m, entries):
    for command in entries:
        m.run(command)


def record(m, key, run_ids, stdout=""):
    for run_id in run_ids:
        m.run(start(key, run_id, idempotency_key=f"key-{run_id}"))
        m.run(report(outcome(key, run_id, stdout or f"output of {run_id}.")))


def numbered(count):
    return [f"run-{number}" for number in range(count)]


class Trial:
    """Random operations on a state machine, and on a dictionary of the runs that it should have."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.m = machine()
        self.model = {}
        self.used_ids = []
        self.proposals = []
        blobs = [Blob(digest=digest, size=1) for digest in DIGESTS]
        self.m.run(
            RunBlobsStore(namespace="default", blobs=blobs, nodes=[NODE_ID], limit_bytes=1000)
        )

    def with_key(self, key, name):
        rows = (row for row in self.of_job(key) if name and row.idempotency_key == name)
        return next(rows, None)

    def of_job(self, key):
        return [row for row in self.model.values() if (row.run.namespace, row.run.job_id) == key]

    def finished(self):
        return [row for row in self.model.values() if row.run.finished]

    def new_id(self):
        self.used_ids.append(f"{self.rng.getrandbits(64):x}")
        return self.used_ids[-1]

    def remember(self, run_id):
        self.model[run_id] = self.m.state.rows(schema.RUNS).get(run_id)

    def submit(self):
        key = self.rng.choice(JOBS)
        name = self.rng.choice(["", f"key-{self.rng.randrange(80)}"])
        original = self.with_key(key, name)
        run_id = self.new_id()
        started = self.m.run(start(key, run_id, idempotency_key=name))
        assert started == (original.run.id if original else run_id)
        if original is None:
            self.remember(run_id)

    def finish(self):
        running = [row.run for row in self.model.values() if not row.run.finished]
        for run in self.rng.sample(running, len(running) // 3):
            key = (run.namespace, run.job_id)
            has_file = key != OTHER and self.rng.random() < 0.2
            file = RunFile(name="file", size=1, digest=self.rng.choice(DIGESTS))
            ending = self.rng.choice(["succeeded", "rejected", "timed_out"])
            stdout = "x" * self.rng.choice([1, 1, 1, 2000])
            update = outcome(key, run.id, stdout, ending, outputs=(file,) if has_file else ())
            self.m.run(report(update))
            self.remember(run.id)

    def retry(self):
        failed = [row.run for row in self.finished() if row.run.state != "succeeded"]
        if not failed:
            return
        run = self.rng.choice(failed)
        command = start((run.namespace, run.job_id), self.new_id(), retry_of=run.id)
        if any(row.run.retry_of == run.id for row in self.model.values()):
            assert isinstance(self.m.apply_rejected(command), ConflictError)
        else:
            self.remember(self.m.run(command))
            assert self.model[command.run_id].run.attempt == run.attempt + 1

    def delete(self):
        finished = [row.run.id for row in self.finished()]
        run_ids = self.rng.sample(finished, min(len(finished), 2))
        self.m.run(commands.RunsDelete(run_ids=run_ids))
        for run_id in run_ids:
            del self.model[run_id]

    def send_notices(self):
        unsent = list(self.m.state.rows(schema.RUN_NOTICES).keys())
        assert all(self.m.state.rows(schema.RUNS).get(run_id) for run_id in unsent)
        self.m.run(RunNoticesSent(channel=("default", "app"), delivered=unsent[::2]))

    def plan(self):
        self.proposals += upkeep(self.m.state)

    def apply_proposals(self):
        """They may be out of date or repeated, as after an election."""
        apply_all(self.m, self.proposals)
        self.proposals = self.rng.sample(self.proposals, len(self.proposals) // 4)

    def tick(self):
        clock_ns = run_limits.clock_ns(self.m.state) + RETENTION_TICK_NS
        rows = run_limits.expired(self.m.state, "default", clock_ns)
        self.m.run(commands.RunsDelete(run_ids=[row.run.id for row in rows], clock_ns=clock_ns))
        apply_all(self.m, upkeep(self.m.state))
        for row in self.finished():
            if row.expiry_ns <= clock_ns:
                del self.model[row.run.id]

    def restart(self):
        restarted = Machine()
        restarted.machine.restore(self.m.machine.snapshot()())
        assert restarted.machine.checksum() == self.m.machine.checksum()
        restarted.log = self.m.log
        self.m = restarted

    async def check(self):
        state = self.m.state
        for run_id in self.used_ids:
            assert state.run(run_id) == self.model.get(run_id)
        for key in JOBS:
            for name in (f"key-{number}" for number in range(80)):
                assert runs.with_key(state, key, name, None) == self.with_key(key, name)
            await self.check_listing(key)
            segments = values(state.rows(schema.RUN_SEGMENTS))
            size = sum(row.size for row in segments if (row.namespace, row.job_id) == key)
            assert run_limits.archived_bytes(state, key) == size
        used = {file.digest for row in self.model.values() for file in row.run.files}
        assert {digest for _, digest in decide.unused(state)} == set(DIGESTS) - used

    async def check_listing(self, key):
        wanted = self.rng.choice(["", "", *STATES[1:5]])
        newest_first = self.rng.random() < 0.5
        limit = self.rng.randint(2, 12)
        listed = []
        first = None
        while True:
            listing = Listing(
                job=key, limit=limit, state=wanted, start=first, newest_first=newest_first
            )
            page = await list_runs(self.m.state, listing)
            listed += page[: limit - 1]
            if len(page) < limit:
                break
            first = history_key(page[-1])
        expected = [row for row in self.of_job(key) if wanted in ("", row.run.state)]
        assert listed == sorted(expected, key=history_key, reverse=newest_first)


@pytest.mark.parametrize("seed", range(6))
async def test_random_operations_agree_with_a_dictionary(seed, monkeypatch):
    monkeypatch.setattr(archive_plan, "MAX_COMPRESSED_RUN_BYTES", 2000)
    if seed % 2:
        # Nearly every lookup meets other names with its tag, and the tag also occurs inside entries.
        monkeypatch.setattr(
            run_locator, "hash_of", lambda name: (zlib.crc32(repr(name).encode()) % 16, bytes(4))
        )
    trial = Trial(seed)
    weights = {
        trial.submit: 40,
        trial.finish: 12,
        trial.retry: 6,
        trial.delete: 4,
        trial.send_notices: 3,
        trial.plan: 5,
        trial.apply_proposals: 5,
        trial.tick: 1.5,
        trial.restart: 0.5,
    }
    for _ in range(10):
        for operation in trial.rng.choices(list(weights), list(weights.values()), k=50):
            operation()
        await trial.check()
    m = trial.m
    assert len(trial.model) > 2 * len(m.state.rows(schema.RUNS))

    m.run(commands.RunsDelete(run_ids=list(trial.model)))
    for spec in (schema.RUN_SEGMENTS, schema.RUN_LOCATOR, schema.RUN_ARCHIVE_USAGE):
        assert not len(m.state.rows(spec))
    assert not len(m.state.rows(schema.RUN_EARLY_DELETIONS))


def test_a_server_that_applies_the_log_never_compresses(monkeypatch):
    m = machine()
    record(m, WORK, numbered(30))
    apply_all(m, upkeep(m.state))
    m.run(commands.RunsDelete(run_ids=["run-3"]))
    apply_all(m, upkeep(m.state))
    monkeypatch.delattr(zlib, "compress")
    follower = StateMachine(StateStore(SCHEMA))
    for index, entry in enumerate(m.log, 1):
        follower.apply(index, entry)
    assert len(follower.store.snapshot().rows(schema.RUN_SEGMENTS))
    assert follower.checksum() == m.machine.checksum()


def test_a_deleted_result_is_erased_from_its_segment():
    m = machine()
    record(m, WORK, numbered(30))
    apply_all(m, upkeep(m.state))
    m.run(commands.RunsDelete(run_ids=["run-3"]))
    apply_all(m, upkeep(m.state))
    [segment] = values(m.state.rows(schema.RUN_SEGMENTS))
    assert b"output of run-4." in zlib.decompress(segment.data)
    assert b"run-3" not in zlib.decompress(segment.data)


def test_segments_and_entries_stay_within_their_limits():
    m = machine()
    record(m, WORK, ["huge"], random.Random(1).randbytes(5 << 20).hex())
    record(m, WORK, numbered(600))
    proposals = list(upkeep(m.state))
    apply_all(m, proposals)
    limit = RaftConfig(server_id="", name="", address="", data_dir="").max_command_bytes
    assert all(len(encode_entry(commands.Entry(command=each))) < limit for each in proposals)
    segments = values(m.state.rows(schema.RUN_SEGMENTS))
    assert [len(archived_runs.runs_in(segment)) for segment in segments][:3] == [1, 256, 256]
    assert run_limits.archived_bytes(m.state, WORK) > 10 << 20
    assert len(m.state.run("huge").run.instances[0].tasks[0].stdout) == 10 << 20


def test_the_last_result_of_a_job_with_workers_stays_a_row():
    m = machine()
    record(m, NOTIFYING, ["last"])
    m.run(RunNoticesSent(channel=("default", "app"), delivered=["last"]))
    record(m, WORK, numbered(5), "x" * 40_000)
    apply_all(m, upkeep(m.state))
    assert list(m.state.rows(schema.RUNS).keys()) == ["last", "run-4"]


def test_each_version_of_a_job_finds_its_archived_run(monkeypatch):
    m = machine()
    expected = []
    for number in range(12):
        m.run(commands.JobRegister(job=job("once", type="batch", meta={"n": str(number)})))
        version = m.state.job("default", "once")
        m.run(commands.JobDeregister(namespace="default", job_id="once", purge=True))
        expected.append((version, m.state.run_of(version)))
        if number % 4 == 3:
            monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 0)
            apply_all(m, upkeep(m.state))
    assert not len(m.state.rows(schema.RUNS))
    assert len({row.run.id for _, row in expected}) == 12
    assert [(version, m.state.run_of(version)) for version, _ in expected] == expected
    assert m.state.newest_run("default", "once") == expected[-1][1]


def test_a_recent_key_survives_a_command_to_delete_its_segment():
    m = machine()
    record(m, WORK, numbered(30))
    apply_all(m, upkeep(m.state))
    delete = commands.RunSegmentsDelete(numbers=list(m.state.rows(schema.RUN_SEGMENTS).keys()))
    m.run(commands.RunsDelete(clock_ns=6 * RETENTION_TICK_NS))
    m.run(delete)
    assert runs.with_key(m.state, WORK, "key-run-0", None) is not None


@pytest.mark.parametrize(
    "data", [b"", b"not zlib", zlib.compress(b"\xc1"), archived_runs.compress([])]
)
def test_a_damaged_segment_is_rejected(data):
    assert "segment" in machine().apply_rejected(commands.RunsArchive(segments=[data])).message


def test_small_jobs_make_room_when_the_largest_is_recent_but_no_flood(monkeypatch):
    m = machine()
    apply_all(m, add_job(("default", "old")))
    record(m, ("default", "old"), [f"old-{number}" for number in range(10)])
    apply_all(m, upkeep(m.state))
    old = list(m.state.rows(schema.RUN_SEGMENTS).keys())
    m.run(commands.RunsDelete(clock_ns=7 * RETENTION_TICK_NS))
    record(m, WORK, numbered(100))
    apply_all(m, upkeep(m.state))
    largest_bytes = run_limits.archived_bytes(m.state, WORK)
    monkeypatch.setattr(run_limits, "MAX_ARCHIVE_BYTES", largest_bytes)
    assert archive_plan.segments_to_delete_early(m.state, "default") == old
    monkeypatch.setattr(run_limits, "RESERVE_BYTES", largest_bytes)
    assert archive_plan.segments_to_delete_early(m.state, "default") == []


def test_results_that_no_caller_waits_for_can_be_deleted_at_once(monkeypatch):
    m = machine()
    for number in range(12):
        m.run(commands.JobRegister(job=job(f"once-{number}", type="batch")))
        m.run(commands.JobDeregister(namespace="default", job_id=f"once-{number}", purge=True))
    apply_all(m, upkeep(m.state))
    monkeypatch.setattr(run_limits, "MAX_ARCHIVE_BYTES", 0)
    numbers = archive_plan.segments_to_delete_early(m.state, "default")
    m.run(commands.RunSegmentsDelete(numbers=numbers))
    assert m.state.newest_run("default", "once-0") is None
    assert m.state.rows(schema.RUN_EARLY_DELETIONS).get("default") is not None
