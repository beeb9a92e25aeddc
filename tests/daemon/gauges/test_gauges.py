"""On-demand metrics for the state machine, host and interpreter, and RPC metric names."""

import asyncio
import gc
import json
import re
from pathlib import Path
from typing import Any, cast

import pytest

from nomadpy.daemon.gauges.collect import HostFigures, RuntimeGauges, certificate_gauges
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import commands_of, encode_entry
from nomadpy.fsm.commands import ClusterMetadataSet, Command, Entry
from nomadpy.models.nodes.stats import HostCPUStats, HostMemoryStats, HostStats
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.pki.tls import load_material
from nomadpy.raft.config import PreparesRestore
from nomadpy.rpc.metric_names import FIGURES
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.metrics import Registry
from nomadpy.server.kernel import fsm_timing
from nomadpy.server.kernel.fsm_timing import MeasuredStateMachine
from nomadpy.state.engine.store import StateStore


class ManualClock:
    """A clock the test moves."""

    def __init__(self) -> None:
        self.s = 100.0

    def now_ns(self) -> int:
        return int(self.s * 1e9)

    def monotonic(self) -> float:
        return self.s


def rows(registry: Registry, kind: str) -> dict[str, dict[str, Any]]:
    return {row["Name"]: row for row in json.loads(registry.json_body())[kind]}


def entry(command: Command) -> bytes:
    return encode_entry(Entry(request_id=SystemEntropy().uuid(), now_ns=1, command=command))


def test_applying_is_timed_by_command_and_changes_no_result() -> None:
    registry = Registry(ManualClock())
    measured = MeasuredStateMachine(StateMachine(StateStore(SCHEMA)), registry)
    plain = StateMachine(StateStore(SCHEMA))
    command = entry(ClusterMetadataSet(cluster_id="c"))
    assert measured.apply(2, command) == plain.apply(2, command)
    samples = rows(registry, "Samples")
    assert samples["nomad.raft.fsm.apply"]["Count"] == 1
    assert samples["nomad.nomad.fsm.cluster_meta"]["Count"] == 1


def test_a_prepared_restore_changes_the_state_only_when_it_is_called() -> None:
    source, store = StateMachine(StateStore(SCHEMA)), StateStore(SCHEMA)
    source.apply(1, entry(ClusterMetadataSet(cluster_id="saved")))
    measured = MeasuredStateMachine(StateMachine(store), Registry(SystemClock()))
    assert isinstance(measured, PreparesRestore)
    restore = measured.prepare_restore(source.snapshot()())
    assert store.snapshot().cluster_metadata() is None
    restore()
    assert store.checksum() == source.store.checksum()


def test_an_undecodable_entry_is_not_counted_as_a_command() -> None:
    registry = Registry(ManualClock())
    measured = MeasuredStateMachine(StateMachine(StateStore(SCHEMA)), registry)
    measured.apply(2, entry(ClusterMetadataSet(cluster_id="c")))
    measured.apply(3, b"\xff\xff")
    samples = rows(registry, "Samples")
    assert samples["nomad.raft.fsm.apply"]["Count"] == 2
    assert samples["nomad.nomad.fsm.cluster_meta"]["Count"] == 1


def test_every_command_has_a_timer() -> None:

    timers = {kind.__name__: fsm_timing.timer_of(kind) for kind in commands_of(SCHEMA)}
    assert len(set(timers.values())) == len(timers)
    assert fsm_timing._FSM.keys() <= timers.keys()


def test_every_rpc_has_valid_metric_names() -> None:
    for rpc_metrics in FIGURES.values():
        assert re.fullmatch(r"nomad\.nomad\.rpc\.[a-z_]+\.(read|list|write)", rpc_metrics.rate)
        assert re.fullmatch(r"nomad\.nomad\.[a-z_]+\.[a-z_]+", rpc_metrics.timer)
    assert FIGURES["Node.Register"].timer == "nomad.nomad.client.register"
    assert FIGURES["Node.Heartbeat"].timer == "nomad.nomad.client.update_status"
    assert FIGURES["Node.List"].rate == "nomad.nomad.rpc.node.list"
    assert FIGURES["Node.Register"].rate == "nomad.nomad.rpc.node.write"
    assert FIGURES["Job.Get"].rate == "nomad.nomad.rpc.job.read"


class Sampler:
    """Counts how often the host is measured."""

    def __init__(self) -> None:
        self.times = 0

    def sample(self) -> HostStats:
        self.times += 1
        return HostStats(
            memory=HostMemoryStats(total=1000, available=600, used=400, free=500),
            cpu=[HostCPUStats(cpu="cpu0", user=1.0, system=2.0, idle=97.0, total_percent=3.0)],
            uptime=self.times,
        )


@pytest.mark.real_time
async def test_the_host_is_sampled_at_most_once_per_second() -> None:
    clock, sampler = ManualClock(), Sampler()
    host = HostFigures(cast("Any", sampler), clock)
    await asyncio.gather(*(host.fresh() for _ in range(20)))
    clock.s += 0.9
    await host.fresh()
    assert sampler.times == 1
    clock.s += 0.2
    assert (await host.fresh()).uptime == 2
    registry = Registry(clock)
    host.collect(registry, {"node_id": "n"})
    gauges = rows(registry, "Gauges")
    assert gauges["nomad.client.uptime"]["Value"] == 2
    assert gauges["nomad.client.host.memory.used"]["Value"] == 400
    assert gauges["nomad.client.host.cpu.idle"]["Labels"] == {"cpu": "cpu0", "node_id": "n"}


def test_certificate_gauges_count_down_to_expiry(tmp_path: Path) -> None:
    ca_file, ca_key = write_ca(tmp_path, now_ns=0)
    files = write_certificate(tmp_path, ca_file, ca_key, "server", now_ns=0, days=1 / 24)
    registry = Registry(ManualClock())
    certificate_gauges(registry, load_material(ca_file, *files), 3_000_000_000_000)
    gauges = rows(registry, "Gauges")
    assert gauges["nomad.agent.tls.cert.expiration_seconds"]["Value"] == 600
    assert gauges["nomad.agent.tls.ca.expiration_seconds"]["Value"] > 600


@pytest.mark.slow
async def test_gc_pauses_are_summed_while_monitored() -> None:
    registry, runtime = Registry(), RuntimeGauges(SystemClock())
    registry.collect_with(runtime.collect)
    callbacks = len(gc.callbacks)
    runtime.open()
    gc.collect()
    runtime.close()
    gauges = rows(registry, "Gauges")
    assert gauges["nomad.runtime.total_gc_pause_ns"]["Value"] > 0
    assert gauges["nomad.runtime.total_gc_runs"]["Value"] > 0
    assert gauges["nomad.runtime.num_goroutines"]["Value"] >= 1
    assert len(gc.callbacks) == callbacks
