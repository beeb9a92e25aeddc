"""Run the jobs of `interpolation_cases.py`, and report which value each variable took.

An observation is the level whose value appeared, or `literal`. Where the field's value appears nowhere, it is what
happened to the job: `rejected`, `not placed`, `fails` or `runs`.
"""

import contextlib
import re
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.compare.agent import ApiError, until
from tests.compare.consul_recorder import recorded_requests
from tests.compare.interpolation_cases import LEVELS, PROGRAMS, cases
from tests.compare.jobs import Allocation, daemon, group, template
from tests.compare.registry import probe
from tests.fields.jobs import REQUIRED
from tests.support.docker_daemon import IMAGE

CONFIG = f"""
consul {{
  address  = "127.0.0.1:8500"
  external = true
}}
client {{
  options = {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,vault"
  }}
  meta {{
    "connect.sidecar_image" = "{IMAGE}"
    "connect.gateway_image" = "{IMAGE}"
  }}
}}
"""
SHOW_EVERYTHING = r"""echo "$0"; tr '\0' '\n' </proc/$$/environ; hostname; cd $NOMAD_TASK_DIR/..; find local secrets
cat /etc/resolv.conf /proc/self/mountinfo local/out; cut -d. -f2 secrets/*.jwt | tr _- /+ | base64 -d"""
CALLS = Path(PROGRAMS, "calls")
PARALLEL = 16
ABSENT_S = 30
"""How long to wait for a registration or a command that may never come."""


@probe(config=CONFIG, long=True)
def every_field(agent):
    all_cases = cases()
    _install_programs(all_cases)
    meta = {case.marker: case.value_at("node") for case in all_cases if case.source == "node"}
    path = f"/v1/node/{agent.call('/v1/nodes')[0]['ID']}"
    with recorded_requests() as requests, ThreadPoolExecutor(PARALLEL) as pool:
        agent.call("/v1/client/metadata", {"Meta": meta}, "POST")
        until(lambda: agent.call(path)["Meta"].keys() >= meta.keys(), "the node's metadata")
        until(lambda: "consul.version" in agent.call(path)["Attributes"], "Consul")
        agent.call("/v1/var/nomad/jobs", {"Items": {"key": "value"}})
        results = {case.name: pool.submit(_observe, agent, case, requests) for case in all_cases}
        return {name: result.result() for name, result in results.items()}


def _install_programs(all_cases):
    record = Path(PROGRAMS, "record")
    record.parent.mkdir()
    record.write_text(f'#!/bin/sh\necho "$0 $*" >>{CALLS}\n')
    record.chmod(0o755)
    CALLS.touch()
    for case in all_cases:
        if case.field.path.endswith(".command"):
            for value in (*LEVELS, "node", case.reference):
                record.with_name(f"{case.marker}x{value}").symlink_to(record)


def _runnable(case):
    """Complete the case's job with a task that prints what it can see."""
    job, path = case.job(), case.field.path
    if job["ID"] == "j":
        job["ID"] = case.marker
    task_group = job["TaskGroups"][0] = group() | job["TaskGroups"][0]
    task, shown = task_group["Tasks"][0], daemon(SHOW_EVERYTHING)
    shown["Config"]["args"] += task["Config"].get("args", [])
    task.update(Config=shown["Config"], LogConfig=shown["LogConfig"])
    if not re.search(r"group\.network|connect", path):
        task_group["Networks"][0]["Mode"] = "host"
    if re.search(r"volume_mount|\.dns\.", path):
        task["Driver"] = "exec"
    if path.endswith("hostname"):
        task["Driver"], task["Config"]["image"] = "docker", IMAGE
    if path.endswith("template.source"):
        task["Artifacts"] = [REQUIRED["TaskArtifact"]]
    if "change_script" in path:
        text = f'{{{{ range nomadVarList "nomad/jobs/{case.marker}" }}}}changed{{{{ end }}}}.'
        task["Templates"][0] |= template(text, ChangeMode="script")
    for holder in (task_group, task.get("Resources", {})):
        for network in holder.get("Networks", ()):
            for port in network.get("ReservedPorts", ()):
                port["Value"] = 10000 + int(case.marker[1:], 16) % 10000
    return job


def _observe(agent, case, requests):
    job = _runnable(case)
    path = f"/v1/job/{urllib.parse.quote(job['ID'], safe='')}"
    try:
        evaluation = agent.call("/v1/jobs", {"Job": job})["EvalID"]
    except ApiError, ConnectionResetError:
        return "rejected"
    try:
        if evaluation:
            status = f"/v1/evaluation/{evaluation}"
            until(lambda: agent.call(status)["Status"] != "pending", f"{case.name} to be scheduled")
        if not (allocs := agent.call(f"{path}/allocations")):
            return "not placed"
        return _observe_alloc(Allocation(agent, allocs[0]["ID"]), case, job, requests)
    finally:
        agent.call(path, method="DELETE")


def _observe_alloc(alloc, case, job, requests):
    evidence, outcome = [], "runs"
    try:
        _exercise(alloc, case, job, requests, evidence)
    except TimeoutError, RuntimeError:
        outcome = "fails"
    text = "\n".join([*evidence, CALLS.read_text(), *requests.copy()])
    values = re.findall(rf"{case.marker}x(job|group|task|node|)", text.lower())
    return " and ".join(sorted(set(values) - {""})) or ("literal" if values else outcome)


def _exercise(alloc, case, job, requests, evidence):
    """Make the field take effect, and add the task's output to `evidence`. Raises TimeoutError or RuntimeError."""
    path, name = case.field.path, job["TaskGroups"][0]["Tasks"][0]["Name"]

    def is_registered():
        return any(alloc.id in text and "/register" in text for text in requests.copy())

    # Nomad registers a Connect service, and then fails for lack of Envoy.
    with contextlib.suppress(*[RuntimeError] if ".connect." in path else []):
        alloc.until_running(name)
        evidence.append(alloc.output(name))
    if ".service." in path:
        until(is_registered, "the service", ABSENT_S)
    if path.endswith("kill_signal"):
        # Nomad cannot stop a task whose signal is invalid.
        alloc.post("signal", Signal="SIGKILL")
        alloc.wait_finished()
    if path.endswith((".command", ".args")):
        if ".action." in path:
            alloc.agent.cli("action", f"-job={job['ID']}", "-group=g", "-task=t", "act")
        alloc.agent.call(f"/v1/var/nomad/jobs/{case.marker}", {"Items": {"key": "value"}})
        until(lambda: case.marker in CALLS.read_text(), "the command to run", ABSENT_S)
