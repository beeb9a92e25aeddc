"""Measure the time from job submission until the API reports a running task.

./run bench latency [--drivers raw_exec,exec,docker] [--runs 20] [--burst 50]

A dev agent runs --runs jobs sequentially, and then --burst jobs concurrently. For `docker`, a daemon is started if
needed, and plain `docker run` of the same container is the baseline.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from bench import interrupt
from bench.start import DevAgent
from nomadpy.demo.dockerd import Docker, find_or_start, make_image

TIMEOUT_S = 300.0


def job(job_id: str, driver: str, image: str) -> dict[str, Any]:
    """A job with one task that sleeps."""
    config = {"command": "/bin/sleep", "args": ["600"]}
    if driver == "docker":
        config = {"image": image, "command": "sleep", "args": ["600"]}
    resources = {"CPU": 20, "MemoryMB": 10}
    task = {"Name": "task", "Driver": driver, "Config": config, "Resources": resources}
    group = {"Name": "group", "Count": 1, "Tasks": [task]}
    return {"ID": job_id, "Name": job_id, "Type": "batch", "TaskGroups": [group]}


def seconds_to_run(agent: DevAgent, job_spec: dict[str, Any]) -> float:
    """Submit the job, and wait until its task runs.

    Uses blocking queries, because 50 polling clients would compete with the tasks for CPU.
    """
    started_at = time.monotonic()
    body = json.dumps({"Job": job_spec}).encode()
    url, path = f"http://{agent.address}/v1/jobs", f"/v1/job/{job_spec['ID']}/allocations"
    urllib.request.urlopen(urllib.request.Request(url, body, method="PUT")).read()
    index = "0"
    while time.monotonic() < started_at + TIMEOUT_S:
        query = f"http://{agent.address}{path}?index={index}&wait=10s"
        with urllib.request.urlopen(query) as response:
            allocs, index = json.load(response), response.headers["X-Nomad-Index"]
        if allocs and allocs[0]["ClientStatus"] == "running":
            return time.monotonic() - started_at
        if allocs and allocs[0]["ClientStatus"] == "failed":
            break
    raise SystemExit(f"{job_spec['ID']} does not run: {agent.get(path)}")


def time_docker_run(docker: Docker, image: str, runs: int) -> list[float]:
    """Time a plain `docker run` of the same container, which returns once it is running."""
    durations = []
    for _ in range(runs):
        started_at = time.monotonic()
        line = ["docker", "-H", docker.endpoint, "run", "-d", image, "sleep", "600"]
        container = subprocess.run(line, capture_output=True, check=True, text=True).stdout.strip()
        durations.append(time.monotonic() - started_at)
        remove = ["docker", "-H", docker.endpoint, "rm", "-f", container]
        subprocess.run(remove, capture_output=True, check=True)
    return durations


def row(name: str, seconds: list[float]) -> str:
    """Format a table row in milliseconds."""
    median, longest = statistics.median(seconds) * 1000, max(seconds) * 1000
    return f"| {name} | {median:,.0f} | {longest:,.0f} |"


def measure(agent: DevAgent, driver: str, options: argparse.Namespace, image: str) -> None:
    """Print a driver's sequential and burst results."""
    jobs = [job(f"one-{driver}-{number}", driver, image) for number in range(options.runs)]
    print(row(f"{driver}, one job", [seconds_to_run(agent, spec) for spec in jobs]), flush=True)
    burst_jobs = [job(f"many-{driver}-{number}", driver, image) for number in range(options.burst)]
    with ThreadPoolExecutor(len(burst_jobs)) as pool:
        durations = list(pool.map(lambda spec: seconds_to_run(agent, spec), burst_jobs))
    print(row(f"{driver}, {options.burst} concurrent jobs", durations), flush=True)
    for spec in (*jobs, *burst_jobs):
        url = f"http://{agent.address}/v1/job/{spec['ID']}?purge=true"
        urllib.request.urlopen(urllib.request.Request(url, method="DELETE")).read()
    while any(a["ClientStatus"] == "running" for a in agent.get("/v1/allocations") or []):
        time.sleep(0.2)


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--drivers", default="raw_exec,exec,docker")
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--burst", type=int, default=50)
    options = parser.parse_args()
    drivers = options.drivers.split(",")
    with tempfile.TemporaryDirectory(prefix="nomadpy-latency-") as directory:
        docker, image, environment = None, "", dict(os.environ)
        if "docker" in drivers:
            docker = find_or_start(Path(directory))
            image = make_image(docker)
            environment["DOCKER_HOST"] = docker.endpoint
        agent = DevAgent(Path(directory), environment)
        try:
            print("| until it runs | median, ms | longest, ms |\n|---|---|---|")
            if docker is not None:
                print(row("`docker run` alone", time_docker_run(docker, image, options.runs)))
            for driver in drivers:
                agent.seconds_until(
                    "/v1/nodes?resources=true",
                    lambda nodes, name=driver: (
                        nodes
                        and nodes[0]["Status"] == "ready"
                        and (nodes[0]["Drivers"] or {}).get(name, {}).get("Healthy")
                    ),
                )
                measure(agent, driver, options, image)
        finally:
            agent.stop()
            if docker is not None:
                docker.close()


if __name__ == "__main__":
    main()
