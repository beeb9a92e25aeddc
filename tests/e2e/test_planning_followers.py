"""Three real servers: followers plan a queue of jobs, and one of them is killed during a pass."""

import argparse
from pathlib import Path

import pytest

from bench.placement import simulated_nodes
from bench.planners import SETTINGS, WORKERS, node_flags, registration
from nomadpy.demo.client import until
from nomadpy.demo.cluster import HOST, LocalCluster

pytestmark = [pytest.mark.real_time, pytest.mark.long]

JOBS, COUNT = 48, 40


def test_every_allocation_is_placed_once_when_a_planning_follower_is_killed(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, servers=3, clients=0, server_extra=SETTINGS) as cluster:
        cluster.prepare()
        cluster.start()
        leader = cluster.wait_leader(seconds=90)
        api = cluster.api(leader)
        followers = [server for server in cluster.servers if server is not leader]
        config = api.get(WORKERS)
        for server in cluster.servers:
            cluster.api(server).put(WORKERS, {**config, "num_schedulers": 0})
        nodes = argparse.Namespace(nodes=300, shape="uniform", mode="static")
        with simulated_nodes(nodes, [f"{HOST}:{leader.rpc_port}"], node_flags(cluster)):
            for number in range(JOBS):
                api.put("/v1/jobs", registration(f"job-{number}", number, COUNT, spread=True))
            first = cluster.api(followers[0])
            first.put(WORKERS, config)
            until(
                lambda: (
                    first.get("/v1/agent/schedulers")["schedulers"][0]["workload_status"]
                    == "Scheduling"
                ),
                seconds=60,
                what="a pass on the follower",
            )
            followers[0].kill()
            cluster.api(followers[1]).put(WORKERS, config)
            until(
                lambda: (
                    {evaluation["Status"] for evaluation in api.get("/v1/evaluations")}
                    == {"complete"}
                ),
                seconds=120,
                what="all evaluations",
                every_s=0.5,
            )
            names = [alloc["Name"] for alloc in api.get("/v1/allocations")]
            assert len(names) == len(set(names)) == JOBS * COUNT
            assert "follower is not available for scheduling" in leader.log_text()
