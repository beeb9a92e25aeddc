"""What must hold after every step of the production drill. Facts come from the hosts and the client, not the agents."""

import collections
import contextlib
import itertools
import os
from typing import NamedTuple

from jepsen_style.host_objects import interfaces

from nomadpy.faults.task_processes import control_groups, live_tasks

DETECTION_S = 60
"""How long reported health may lag. Three checks that time out take 35 seconds, and the rest allows for a busy machine."""
RECOVERY_S = 90
"""How long a job that works again may be reported as down. After repeated crashes, the servers wait for 60 seconds."""
DOWN = {"failing", "failed", "blocked", "stopped"}
VOLUME_FILES = {"ledger-data": "data/PG_VERSION", "journal": "journal.log"}
"""For each single-writer volume, a file in its writer's working directory."""

_LISTINGS = {
    "container": "docker ps --all --format '{{.Names}} {{.Status}}'",
    # A task's secrets directory stays until garbage collection, like the rest of its allocation's directory.
    "mount": "grep -Ev '^tmpfs [^ ]+/alloc/[^/]+/[^/]+/secrets ' /proc/mounts",
    "network namespace": "find /run/nomadpy",
    "address": "grep -r . /var/lib/cni/networks || true",
    "firewall rule": "iptables-save",
}


class Sample(NamedTuple):
    """The health that the servers reported for each job at one time."""

    time: float
    states: dict


def ledger_errors(acknowledged, stored):
    """Every acknowledged write must be stored, and no write twice."""
    counts = collections.Counter(stored)
    lost = [f"acknowledged write {number} is lost" for number in acknowledged if not counts[number]]
    return lost + [f"write {number} was applied {n} times" for number, n in counts.items() if n > 1]


def health_errors(samples, requests):
    """Report each period in which the reported health contradicted every request for too long."""
    errors = []
    for failed, run in itertools.groupby(requests, lambda sent: bool(sent.error)):
        sent = list(run)
        during = [sample for sample in samples if sent[0].started <= sample.time <= sent[-1].ended]
        if failed and _longest_s(during, "ledger-web", {"healthy"}) > DETECTION_S:
            errors.append(f"ledger-web stayed healthy while requests failed: {sent[0].error}")
        errors += [
            f"{job} was reported as down while requests succeeded"
            for job in ("ledger-web", "ledger-db")
            if not failed and _longest_s(during, job, DOWN) > RECOVERY_S
        ]
    return errors


def false_alarms(samples):
    """For a step without an outage, report the jobs that were reported as down at any time."""
    states = {pair for sample in samples for pair in sample.states.items()}
    return [
        f"{job} was {state} without an outage" for job, state in sorted(states) if state in DOWN
    ]


def _longest_s(samples, job, states):
    runs = itertools.groupby(samples, lambda sample: sample.states[job] in states)
    periods = [list(period) for matches, period in runs if matches]
    return max((period[-1].time - period[0].time for period in periods), default=0)


def writers(processes, volume):
    """Return a PID for each container or exec task that works in the volume, or in a copy of it."""
    name = os.path.basename(VOLUME_FILES[volume])
    by_namespace = {}
    for process in processes:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            os.stat(f"/proc/{process.pid}/cwd/{name}")
            by_namespace.setdefault(os.readlink(f"/proc/{process.pid}/ns/mnt"), process.pid)
    # One writer may have replaced another during the scan.
    return [pid for pid in by_namespace.values() if os.path.exists(f"/proc/{pid}/cwd/{name}")]


def volume_errors(site):
    """Exactly one process tree must have each volume, at the path that the servers report."""
    errors = []
    volumes = {row["Name"]: row["ID"] for row in site.get("/v1/volumes", type="host")}
    for name, file in VOLUME_FILES.items():
        pids = writers(site.processes(), name)
        volume = site.get(f"/v1/volume/host/{volumes[name]}")
        path = site.host_of(volume["NodeID"]).path(f"{volume['HostPath']}/{file}")
        if len(pids) != 1:
            errors.append(f"volume {name} has {len(pids)} writers: {pids}")
        elif not path.parent.samefile(f"/proc/{pids[0]}/cwd"):
            errors.append(f"the writer of volume {name} works outside of {volume['HostPath']}")
    return errors


def leaks(site):
    """Return what the hosts still have of tasks and allocations that are not reported as running."""
    allocs = [a for a in site.allocations() if a["ClientStatus"] in ("pending", "running")]
    finished = site.known_allocations - {alloc["ID"] for alloc in allocs}
    running = {
        (alloc["ID"], task)
        for alloc in allocs
        for task, state in (alloc["TaskStates"] or {}).items()
        if state["State"] == "running"
    }
    leaked = [f"cgroup {group}" for group in control_groups(finished)]
    tasks = live_tasks("")
    for host in site.running_hosts():
        pids = {process.pid for process in host.processes()}
        leaked += [
            f"{host.name}: process {task.pid} of {task.name} runs, but is not reported as running"
            for task in tasks
            if task.pid in pids and (task.alloc, task.task) not in running
        ]
        for kind, command in _LISTINGS.items():
            lines = host.run(command).splitlines()
            leaked += [
                f"{host.name}: {kind} {x}" for x in lines if any(id_ in x for id_ in finished)
            ]
        bridged = [a for a in allocs if a["NodeName"] == host.name and a["JobID"] != "journal"]
        if len(names := interfaces(host.pid)) > len(bridged):
            leaked.append(f"{host.name}: interfaces {names} for {len(bridged)} allocations")
    return leaked
