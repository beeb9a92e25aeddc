"""Execute one run: start the cluster, apply the workload and faults, heal, and record the history."""

import contextlib
import itertools
import math
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec
import psutil

from jepsen_style import generator
from jepsen_style.checkers.fault_effects import UNVERIFIED, meets
from jepsen_style.checkers.recovery import UNHEALED
from jepsen_style.cluster import Cluster, OwnCluster
from jepsen_style.fixtures.lab_hosts import LabHosts
from jepsen_style.fixtures.managed_cluster import ManagedCa, ManagedCluster
from jepsen_style.fixtures.postgres import MMDEBSTRAP, base_image_archive
from jepsen_style.fixtures.registry import AGENTS, fixtures_for, missing
from jepsen_style.nemesis.base import Nemesis
from jepsen_style.nemesis.combined import Strikes
from jepsen_style.nemesis.pairs import FIRST_PAIRS, PAIRS, in_order
from jepsen_style.nemesis.registry import NEMESES, family_of
from jepsen_style.packages import install
from jepsen_style.undo import UndoList
from jepsen_style.workload.on_agents import OnAgents
from jepsen_style.workload.registry import WORKLOADS
from nomadpy.demo.client import until
from nomadpy.faults.history import NEMESIS, OBSERVER, SCALES, Kind, Op, Recorder
from nomadpy.faults.schedule import GRACE_S, Step, chance, one_of_each, schedule
from nomadpy.faults.workloads.base import Reads, Workload
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.faults.workloads.workers import Pace, Workers, ready_path, remove_written
from nomadpy.runtime.clock import SystemClock

READY_S = 90.0
WEIGH_S = 1.0
CLOCK = "clock"

Say = Callable[[str], None]


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run.

    combined: faults of different families overlap. rate: total requests per second, or 0 for unlimited. requested:
    the faults as the user named them, or None in runs recorded by earlier versions. off: unavailable faults, with the
    reason. nemeses: the remaining faults, each with its target.
    """

    workload: str = "register"
    nemeses: list[str] = []
    requested: list[str] | None = None
    off: dict[str, str] = {}
    combined: bool = False
    time_limit_s: float = 30.0
    liveness_s: float = 10.0
    concurrency: int = 9
    rate: float = 0.0
    seed: int = 0
    nodes: int = 3
    agents: int = 0
    reads: Reads = "default"
    mutation: str = ""
    timeout_s: float = 5.0
    command: str = ""


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """The metadata stored with a run's history. `nodes` lists the servers."""

    options: Options
    nodes: list[str]
    began_ns: int
    version: str
    agents: list[str] = []


AGENTS_WHEN_NEEDED = 2


def needs(workload: str, nemeses: Iterable[str]) -> set[str]:
    """Return the combined requirements of a workload and its nemeses."""
    required = set(WORKLOADS[workload].needs)
    required |= {want for want in WORKLOADS[workload].wants if not missing(want)}
    for name in nemeses:
        required |= NEMESES[name].needs
    return required


def lab_obstacle(workload: str, nemeses: Iterable[str]) -> str:
    """Return why a run cannot use lab hosts, or "" if it can. This installs the lab's packages."""
    if not getattr(WORKLOADS[workload], "runs_in_lab", True):
        return f"the {workload} workload needs its nodes on this machine"
    for name in nemeses:
        if NEMESES[name].needs - {AGENTS, "hosts"} or family_of(name) in ("membership", "corrupt"):
            return f"{name} needs its nodes on this machine"
    install(workload, [LabHosts.need])
    reason = missing(LabHosts.need)
    return reason and f"the lab {reason}"


def agents_for(asked: int, workload: str, nemeses: Iterable[str]) -> int:
    """Return the number of client nodes: as requested, or a default if the run needs any."""
    default = getattr(WORKLOADS[workload], "default_agents", AGENTS_WHEN_NEEDED)
    return asked or (default if AGENTS in needs(workload, nemeses) else 0)


class _Time:
    """Nanoseconds since the run began."""

    def __init__(self) -> None:
        self._clock = SystemClock()
        self._zero = self._clock.monotonic()

    def ns(self) -> int:
        return int((self._clock.monotonic() - self._zero) * 1e9)

    def seconds(self) -> float:
        return self._clock.monotonic() - self._zero


def steps_of(options: Options) -> list[Step]:
    """The schedule of a run's faults."""
    scale = WORKLOADS[options.workload].fault_scale
    seed, limit_s = options.seed, options.time_limit_s / scale
    requests = [{n for n in options.nemeses if meets(r, n)} for r in options.requested or []]
    has_only_pairs = PAIRS.keys() >= set(options.nemeses)
    if not has_only_pairs:
        requests = [request for request in requests if request.isdisjoint(FIRST_PAIRS)]
        requests += [{name} for name in FIRST_PAIRS if name in options.nemeses]
    if options.combined:
        families = {name: family_of(name) for name in options.nemeses}
        steps = generator.overlapping(seed, families, limit_s, requests)
    else:
        steps = schedule(seed, options.nemeses, limit_s, requests)
    if has_only_pairs:
        order = in_order(options.nemeses, options.requested or [], chance(seed, "pairs"))
        names = itertools.cycle(reversed(one_of_each(order[::-1], requests)))
        steps = [msgspec.structs.replace(step, nemesis=next(names)) for step in steps]
    return [Step(s.nemesis, s.start_s * scale, s.end_s * scale, s.seed) for s in steps]


def enough_s(options: Options) -> int:
    """Return the shortest time limit that covers every available requested fault, or 0 if there is none."""
    # A fault and its quiet period take at most 17 s, and each requested fault runs before any repeats.
    scale = WORKLOADS[options.workload].fault_scale
    longest = msgspec.structs.replace(
        options, time_limit_s=(GRACE_S + 20.0 * len(options.nemeses)) * scale
    )
    steps = steps_of(longest)
    first_starts = [
        min((step.start_s for step in steps if meets(request, step.nemesis)), default=None)
        for request in options.requested or []
    ]
    return math.ceil(
        max((first + scale for first in first_starts if first is not None), default=0.0)
    )


@contextlib.contextmanager
def own_cluster(options: Options, say: Say, logs: Path) -> Iterator[OwnCluster]:
    """Run a temporary cluster. If the kit is killed, `run.py heal` cleans it up.

    logs: the directory in which to save its logs.
    """
    undo = UndoList()
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-jepsen-"))
    undo.note("folder", str(directory))
    try:
        workload = WORKLOADS[options.workload]
        needed = needs(options.workload, options.nemeses)
        if {"host-loss", "host-freeze"}.intersection(options.nemeses):
            if obstacle := lab_obstacle(options.workload, options.nemeses):
                say(
                    f"Warning: host faults only signal processes, and unsynced writes survive, because {obstacle}"
                )
            else:
                needed.add(LabHosts.need)
        if MMDEBSTRAP in needed:
            # The lab's LAN has no route to a package mirror.
            base_image_archive()
        fixtures = [kind(directory / kind.need, undo) for kind in fixtures_for(needed)]
        cluster = (ManagedCluster if ManagedCa.need in needed else OwnCluster)(
            directory / "nodes",
            options.nodes,
            agents=options.agents,
            mutation=options.mutation,
            fixtures=fixtures,
            extra=workload.configuration,
            spared=workload.spared,
        )
        with cluster:
            try:
                cluster.equip()
                cluster.prepare()
                cluster.start()
                say(f"{cluster.await_leader(seconds=READY_S)} is the leader")
                cluster.await_agents(seconds=READY_S)
                yield cluster
            finally:
                # Save the logs even if the cluster failed to start.
                for name, text in cluster.logs().items():
                    (logs / f"{name}.log").write_text(text, encoding="utf-8")
    finally:
        undo.undo_all()


def workload_of(name: str, run_id: str, reads: Reads = "default") -> Workload:
    """Create a workload whose data is named after the run."""
    return WORKLOADS[name](f"jepsen/{run_id}", reads)


class Runner:
    """Runs one workload against one cluster and writes the history."""

    def __init__(self, options: Options, cluster: Cluster, folder: Path, run_id: str) -> None:
        self.options = options
        self.cluster = cluster
        self.folder = folder
        self.workload = workload_of(options.workload, run_id, options.reads)
        if options.mutation:
            self.workload.hurry()
        if isinstance(cluster, OwnCluster) and isinstance(self.workload, OnAgents):
            self.workload.attach(cluster)
            cluster.workload = self.workload
        self._time = _Time()
        self._recorder = Recorder(folder / "history.jsonl")
        pace = Pace(
            seed=options.seed,
            concurrency=options.concurrency,
            rate=options.rate,
            timeout_s=options.timeout_s,
        )
        self._workers = Workers(
            self.workload, cluster, pace, lambda: self._time.ns(), self._recorder.write
        )
        self._phase = ""
        self._phase_finished = threading.Event()
        self._over = threading.Event()
        self._failure: BaseException | None = None

    def run(self, say: Say) -> None:
        """Run all phases without checking the history. Errors in the kit propagate, and the history is always closed."""
        names = self.cluster.names
        self._await_writes()
        if isinstance(self.workload, OnAgents):
            self.workload.set_up()
        self._time = _Time()
        # The wall-clock start time aligns the history with the nodes' logs.
        self._record(SCALES, "info", CLOCK, value=SystemClock().now_ns())
        observers = [
            threading.Thread(
                target=self._guarded, args=(self._observe, name), name=f"observe-{name}"
            )
            for name in names
        ]
        observers.append(
            threading.Thread(target=self._guarded, args=(self._sample_usage, None), name="weigh")
        )
        try:
            for thread in observers:
                thread.start()
            for phase in generator.phases(self.options.time_limit_s, self.options.liveness_s):
                say(f"{self._time.seconds():6.1f} s  {phase.name}")
                self._phase = phase.name
                if phase.name == "heal":
                    self._heal()
                elif phase.name == "final":
                    self._workers.read_finals()
                else:
                    self._work(phase, say)
        finally:
            self._phase_finished.set()
            self._over.set()
            for thread in observers:
                thread.join()
            self._recorder.close()
        if self._failure is not None:
            raise RuntimeError("a thread of the kit failed") from self._failure

    def clean(self) -> None:
        """Remove this run's data. Raises TimeoutError if any remains."""
        remove_written(self.cluster, self.workload)

    def _await_writes(self) -> None:
        """A new cluster has a leader before it has the keys that variables need."""
        client = self.cluster.client(self.cluster.names[0], 30.0)
        path = ready_path(self.workload)
        try:
            until(lambda: _accepted(client, path), seconds=READY_S, what="the first write")
            client.send("DELETE", path)
        finally:
            client.close()

    # -- phases -----------------------------------------------------------------------------------------------

    def _work(self, phase: generator.Phase, say: Say) -> None:
        self._phase_finished.clear()
        threads = [
            threading.Thread(
                target=self._guarded, args=(self._serve, worker), name=f"client-{worker}"
            )
            for worker in range(self.options.concurrency)
        ]
        for thread in threads:
            thread.start()
        try:
            if phase.name == "safety":
                self._strike(say)
                self._wait_until(phase.seconds)
            else:
                self._wait_until(self._time.seconds() + phase.seconds)
        finally:
            self._phase_finished.set()
            for thread in threads:
                thread.join()

    def _wait_until(self, moment_s: float) -> bool:
        """Wait until a time in the run. Returns False if one of the kit's threads has failed."""
        self._over.wait(max(0.0, moment_s - self._time.seconds()))
        return not self._over.is_set()

    def _strike(self, say: Say) -> None:
        options, cluster = self.options, self.cluster
        if not isinstance(cluster, OwnCluster) or not options.nemeses:
            return

        def record_step(what: str, step: Step, words: str, at: int) -> None:
            self._record(NEMESIS, "info", what, key=step.nemesis, value=words or None, time=at)
            details = {
                "start": f": {words}",
                "stop": " ended",
                "missed": f" was skipped: {words}",
                UNVERIFIED: f" failed verification: {words}",
            }[what]
            say(f"{self._time.seconds():6.1f} s  {step.nemesis}{details}")

        def make(name: str) -> Nemesis:
            return NEMESES[name].make(cluster, self._note)

        # Pairs outlast their slots in the schedule, so those that were not requested by name stop at the time limit.
        required_s = enough_s(options) if PAIRS.keys() & options.nemeses else math.inf

        def wait(moment_s: float) -> bool:
            is_due = moment_s <= required_s or self._time.seconds() < options.time_limit_s
            return is_due and self._wait_until(moment_s)

        strikes = Strikes(options.seed, make, self._time.ns, record_step)
        strikes.run(steps_of(options), wait)

    def _heal(self) -> None:
        if not isinstance(self.cluster, OwnCluster):
            return
        self._record(NEMESIS, "info", "heal")
        try:
            for name in self.cluster.heal():
                self._note("restarted", name)
            self.cluster.await_leader(seconds=READY_S)
            self.cluster.await_answers(seconds=READY_S)
            self.cluster.await_agents(seconds=READY_S)
        except (RuntimeError, TimeoutError) as error:
            # This is a cluster failure, so finish the history and let the checkers report it.
            self._record(NEMESIS, "info", UNHEALED, error=str(error))

    # -- threads ----------------------------------------------------------------------------------------------

    def _guarded(self, work: Callable[[object], None], argument: object) -> None:
        try:
            work(argument)
        except BaseException as error:  # noqa: BLE001 - the end of a thread's life; the run tells it
            self._failure = self._failure or error
            self._over.set()
            self._phase_finished.set()

    def _serve(self, worker: object) -> None:
        assert isinstance(worker, int)
        self._workers.serve(worker, self._phase, self._phase_finished)

    def _observe(self, name: object) -> None:
        """Record changes in the leader that a node reports."""
        assert isinstance(name, str)
        last = None
        while not self._over.wait(self.workload.observe_s):
            queried_ns = self._time.ns()
            reported_leader = self.cluster.leader_seen_by(name)
            if reported_leader != last:
                last = reported_leader
                self._record(
                    OBSERVER, "info", "leader", node=name, value=reported_leader, time=queried_ns
                )

    def _sample_usage(self, _: object) -> None:
        """Sample each node's resource usage."""
        cluster = self.cluster
        if not isinstance(cluster, OwnCluster):
            return
        known: dict[int, psutil.Process] = {}
        while not self._over.wait(WEIGH_S):
            for name, host in cluster.hosts.items():
                process = host.process
                if process is None or not host.alive:
                    continue
                with contextlib.suppress(psutil.Error):
                    tracked = known.setdefault(process.pid, psutil.Process(process.pid))
                    weight = {
                        # Measured since the previous sample, so the first is 0.
                        "cpu_percent": round(tracked.cpu_percent(), 1),
                        "rss_mb": round(tracked.memory_info().rss / 1e6, 1),
                        "fds": tracked.num_fds(),
                    }
                    self._record(SCALES, "info", "load", node=name, value=weight)

    # -- records ----------------------------------------------------------------------------------------------

    def _note(self, what: str, node: str) -> None:
        self._record(NEMESIS, "info", what, node=node)

    def _record(
        self,
        process: int,
        kind: Kind,
        f: str,
        *,
        key: str = "",
        value: object = None,
        node: str = "",
        error: str = "",
        time: int | None = None,
    ) -> None:
        self._recorder.write(
            Op(
                time=self._time.ns() if time is None else time,
                type=kind,
                process=process,
                f=f,
                key=key,
                value=value,
                node=node,
                error=error,
                phase=self._phase,
            )
        )


def _accepted(client: NodeClient, path: str) -> bool:
    try:
        return client.send("PUT", path, {"Items": {"value": "true"}}).status == 200
    except NotDoneError, OutcomeUnknownError:
        return False
