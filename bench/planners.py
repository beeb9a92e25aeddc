"""Compare scheduling on the leader alone with scheduling on all three servers.

    python -m bench.planners [--nodes 300] [--jobs 192] [--count 10] [--runs 1]

Jobs are registered while the broker is paused, and timed from when it resumes until no evaluation is pending. Jobs with
a `spread` block are more expensive to schedule. Both modes use the same cluster, which is emptied between runs, and the
followers' schedulers are toggled through the API. A conflict is a plan that was not fully applied.
"""

import argparse
import concurrent.futures
import os
import tempfile
import time
from pathlib import Path
from typing import Any

from bench import interrupt
from bench.placement import PLACE_S, Results, Target, job, simulated_nodes, table
from nomadpy.demo.client import until
from nomadpy.demo.cluster import HOST, LocalCluster
from nomadpy.server.workloads.scheduling.follower_worker import PAUSE_S

SETTINGS = """\
server {
  plan_on_followers = true
  heartbeat_grace   = "10m"
}
telemetry {
  prometheus_metrics = true
}
"""
SCHEDULER = "/v1/operator/scheduler/configuration"
WORKERS = "/v1/agent/schedulers/config"


def registration(name: str, number: int, count: int, *, spread: bool) -> dict[str, Any]:
    """A batch job of one of four sizes; a node holds 8 to 32 of its allocations."""
    body = job(name, count, "batch", "raw_exec")
    size = 1 + number % 4
    task = body["Job"]["TaskGroups"][0]["Tasks"][0]
    task["Resources"] = {"CPU": 250 * size, "MemoryMB": 256 * size}
    if spread:
        body["Job"]["Spreads"] = [{"Attribute": "${node.datacenter}", "Weight": 50}]
    return body


def node_flags(cluster: LocalCluster) -> list[str]:
    """Return the TLS flags for simulated nodes."""
    files = cluster.certificates
    return [
        f"-ca={files / 'nomad-agent-ca.pem'}",
        f"-cert={files / 'global-client-nomad.pem'}",
        f"-key={files / 'global-client-nomad-key.pem'}",
    ]


class Bench:
    """The measurements on one running cluster."""

    def __init__(self, cluster: LocalCluster, options: argparse.Namespace) -> None:
        self.leader = cluster.wait_leader(seconds=60)
        self._api = cluster.api(self.leader)
        self._followers = [
            cluster.api(server) for server in cluster.servers if server is not self.leader
        ]
        self._options = options
        self._declined_s = 0.0

    def measure(self, *, followers: bool, spread: bool) -> Results:
        """Queue the jobs, wait for placement, and remove them."""
        api, count = self._api, self._options.count
        for follower in self._followers:
            follower.put(WORKERS, {**follower.get(WORKERS), "num_schedulers": int(followers)})
        names = [f"job-{number}" for number in range(self._options.jobs)]
        job_specs = [registration(name, n, count, spread=spread) for n, name in enumerate(names)]
        with concurrent.futures.ThreadPoolExecutor(8) as clients:
            self._pause(paused=True)
            list(clients.map(lambda body: api.put("/v1/jobs", body), job_specs))
            if followers:
                time.sleep(max(0.0, self._declined_s + PAUSE_S - time.monotonic()))
            results = self._place(len(names) * count)
            if not followers:
                self._declined_s = time.monotonic()
            list(clients.map(lambda name: api.delete(f"/v1/job/{name}", purge="true"), names))
        self._wait_evaluated()
        return results

    def _place(self, expected: int) -> Results:
        leader = Target("leader", "", [self.leader.pid], None)
        before = self._counters()
        cpu_s, started_s = leader.cpu_s(), time.perf_counter()
        self._pause(paused=False)
        self._wait_evaluated()
        took_s, used_s = time.perf_counter() - started_s, leader.cpu_since(cpu_s) or 0.0
        plans, follower_plans, conflicts = (
            b - a for a, b in zip(before, self._counters(), strict=True)
        )
        allocs = self._api.get("/v1/allocations", filter='DesiredStatus == "run"')
        if len(allocs) != expected:
            raise RuntimeError(f"{len(allocs)} allocations instead of {expected}: too few nodes?")
        return {
            "placements/s": expected / took_s,
            "leader CPU µs a placement": used_s / expected * 1e6,
            "plans by followers %": 100 * follower_plans / plans,
            "conflicts %": 100 * conflicts / plans,
            "nodes used": len({alloc["NodeID"] for alloc in allocs}),
        }

    def _counters(self) -> list[float]:
        """Return the counts of all plans, follower plans and conflicts."""
        lines = self._api.get("/v1/metrics", format="prometheus").splitlines()
        return [
            sum(
                float(line.split()[-1])
                for line in lines
                if line.startswith(f"nomad_nomad_plan_{name}") and label in line
            )
            for name, label in (("submitted", ""), ("submitted", '"follower"'), ("conflicts", ""))
        ]

    def _pause(self, *, paused: bool) -> None:
        config = self._api.get(SCHEDULER)["SchedulerConfig"]
        self._api.put(SCHEDULER, {**config, "PauseEvalBroker": paused})

    def _wait_evaluated(self) -> None:
        until(
            lambda: not self._api.get("/v1/evaluations", status="pending", per_page="1"),
            seconds=PLACE_S,
            what="all evaluations",
            every_s=0.1,
        )


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--nodes", type=int, default=300)
    parser.add_argument("--jobs", type=int, default=192)
    parser.add_argument("--count", type=int, default=10)
    parser.add_argument("--runs", type=int, default=1)
    parser.set_defaults(shape="uniform", mode="static")
    options = parser.parse_args()
    columns: dict[str, dict[str, list[Results]]] = {"leader alone": {}, "with followers": {}}
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-planners-") as directory,
        LocalCluster(Path(directory), servers=3, clients=0, server_extra=SETTINGS) as cluster,
    ):
        cluster.prepare()
        cluster.start()
        bench, flags = Bench(cluster, options), node_flags(cluster)
        with simulated_nodes(options, [f"{HOST}:{bench.leader.rpc_port}"], flags):
            cluster.wait_nodes(options.nodes)
            for kind in ("plain", "spread") * options.runs:
                for side, results in columns.items():
                    result = bench.measure(
                        followers=side != "leader alone", spread=kind == "spread"
                    )
                    results.setdefault(f"{options.jobs} {kind} jobs x {options.count}", []).append(
                        result
                    )
    print(f"{options.nodes:,} nodes, load average at the end {os.getloadavg()[0]:.1f}\n")
    print(table(columns))


if __name__ == "__main__":
    main()
