"""The part of the corpus comparison that runs in the sandbox: parse files with Nomad, or run probe jobs on one agent."""

import contextlib
import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.compare import corpus_probe, sandbox
from tests.compare.agent import WAIT_S, Agent, ApiError, until
from tests.compare.jobs import Allocation

PARALLEL = 10
BLOCKED_S = 20
"""How long a template may wait for an input before the probe counts as waiting forever."""
_UUID = re.compile(r"[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}")
# These errors are about the agent's configuration, not about the file.
_AGENT_SPECIFIC_ERROR = re.compile(r"not enabled but used|nonexistent (namespace|node pool)")
_PLACEHOLDERS = {"list": '["x"]', "set": '["x"]', "map": "{}", "number": "1", "bool": "true"}


def parse(agent: Agent, path: str) -> dict:
    """Nomad's `job` or its `error`, and the `variables` that were invented for a file that requires some."""
    text, variables = Path(path).read_text(errors="replace"), ""
    try:
        try:
            job = _parsed(agent, path, text, "")
        except ValueError as error:
            unset = sorted(set(re.findall(r'Unset variable "([\w-]+)"', str(error))))
            if not unset:
                raise
            variables = "".join(f"{name} = {_placeholder(text, name)}\n" for name in unset)
            job = _parsed(agent, path, text, variables)
        result = agent.call("/v1/validate/job", {"Job": job | {"Region": "global"}})
    except (ValueError, ApiError) as error:
        return {"error": str(error)}
    errors = [
        message
        for message in result["ValidationErrors"] or ()
        if not _AGENT_SPECIFIC_ERROR.search(message)
    ]
    return {"error": errors[0]} if errors else {"job": job, "variables": variables}


def _parsed(agent: Agent, path: str, text: str, variables: str) -> dict:
    if not re.search(r"\b(file\w*|abspath|basename|dirname|pathexpand)\(", text):
        try:
            return agent.call("/v1/jobs/parse", {"JobHCL": text, "Variables": variables})
        except ApiError as error:
            raise ValueError(error.body) from None
    # Only the command line has the functions that read files. With -output it submits nothing.
    flags = [
        f"-var={line.replace(' = ', '=', 1)}".replace('="x"', "=x")
        for line in variables.splitlines()
    ]
    done = agent.cli("job", "run", "-output", *flags, path, cwd=Path(path).parent)
    if done.returncode:
        raise ValueError(done.stderr)
    return json.loads(done.stdout)["Job"]


def _placeholder(text: str, name: str) -> str:
    kind = re.search(rf'variable\s+"?{re.escape(name)}"?\s*{{[^}}]*?\btype\s*=\s*(\w+)', text)
    return _PLACEHOLDERS.get(kind[1] if kind else "", '"x"')


def seed(agent: Agent, probes: list[dict]) -> None:
    """Create the variables, keys and services that the templates read."""
    variables, services = corpus_probe.inputs_of(probes)
    for path, items in variables.items():
        try:
            agent.call(f"/v1/var/{path}", {"Path": path, "Items": items})
        except ApiError as error:
            print(f"Variable {path} was not created: {error.body}", file=sys.stderr)
    for key in corpus_probe.keys_of(probes):
        # The value 1 is also valid JSON, and a valid number.
        agent.call("/v1/kv/txn", [{"KV": {"Verb": "set", "Key": key, "Value": "MQ=="}}])
    if services:
        agent.call("/v1/jobs", {"Job": corpus_probe.seed_job(services)})
        until(
            lambda: len(agent.call("/v1/job/seed/services") or ()) == len(services), "the seed job"
        )


def run(agent: Agent, probe: dict) -> dict:
    """By group: what its tasks saw, or a `failure`. A probe that is not accepted has one group, named ""."""
    try:
        agent.call("/v1/jobs", {"Job": probe})
    except ApiError as error:
        return {"": {"failure": error.body}}
    except OSError:
        # The agent is overloaded. Without a result, a later run repeats the probe.
        return {}
    try:
        path, groups = f"/v1/job/{probe['ID']}/allocations", probe["TaskGroups"]
        listed = until(lambda: len(now := agent.call(path)) >= len(groups) and now, "placement")
        ids = {alloc["TaskGroup"]: alloc["ID"] for alloc in listed}
        return {
            group["Name"]: _observe(Allocation(agent, ids[group["Name"]]), group)
            for group in groups
        }
    except OSError as error:
        return {"": {"failure": str(error)}}
    finally:
        # What is left over is stopped when the agent closes.
        with contextlib.suppress(OSError):
            agent.call(f"/v1/job/{probe['ID']}", method="DELETE")


def _observe(alloc: Allocation, group: dict) -> dict:
    if failure := _failure(alloc, len(group["Tasks"])):
        return {"failure": failure}
    seen: dict = {}
    for task in group["Tasks"]:
        name = task["Name"]
        environment = until(lambda: alloc.file(f"{name}/{corpus_probe.ENVIRONMENT_FILE}"), "output")  # noqa: B023
        stable = [
            template for template in task["Templates"] if not corpus_probe.is_volatile(template)
        ]
        seen[f"task {name}"] = {
            template["DestPath"]: alloc.file(f"{name}/{template['DestPath']}")
            for template in stable
        }
        if all(template in stable or not template["Envvars"] for template in task["Templates"]):
            seen[f"task {name}"]["env"] = dict(
                entry.split("=", 1) for entry in environment.split("\0") if "=" in entry
            )
    expected = sum(len(owner.get("Services") or ()) for owner in (group, *group["Tasks"]))
    if expected:
        path = f"/v1/allocation/{alloc.id}/services"
        rows = until(
            lambda: len(now := alloc.agent.call(path) or ()) >= expected and now, "services"
        )
        seen["services"] = sorted(
            (
                [row["ServiceName"], row["Tags"] or [], row["Address"], str(row["Port"])]
                for row in rows
            ),
            key=lambda row: row[:2],
        )
    return json.loads(_UUID.sub("<id>", json.dumps(alloc.normalized(seen))))


def _failure(alloc: Allocation, tasks: int) -> str:
    """Wait until all tasks run, and return "", or why they do not."""
    started = time.monotonic()
    while True:
        states = list((alloc.get().get("TaskStates") or {}).values())
        if sum(state["State"] == "running" for state in states) == tasks:
            return ""
        events = "; ".join(
            event["DisplayMessage"] for state in states for event in state["Events"] or ()
        )
        limit = BLOCKED_S if "Missing:" in events else WAIT_S
        if any(state["State"] == "dead" for state in states) or time.monotonic() - started > limit:
            return events or "no task started"
        time.sleep(1)


def _main(directory: Path, request: dict) -> dict:
    # The probes get untrusted environment variables, and LD_PRELOAD could point to one of their templates.
    if re.search(rb"/ld-(linux|musl)", Path("/bin/busybox").read_bytes()[:4096]):
        raise RuntimeError("/bin/busybox must be statically linked: install busybox-static")
    deadline = time.monotonic() + request.get("budget_s", 0)
    agent = Agent(request["program"], directory / "0", f"unix://{directory}/no-docker.sock", "", 1)
    agent.start()
    try:
        with ThreadPoolExecutor(PARALLEL) as pool:
            if files := request.get("files"):
                return dict(
                    zip(
                        files,
                        pool.map(lambda path: parse(agent, path), files.values()),
                        strict=True,
                    )
                )
            probes = request["probes"]
            seed(agent, list(probes.values()))
            results = pool.map(
                lambda probe: time.monotonic() < deadline and run(agent, probe), probes.values()
            )
            return {name: result for name, result in zip(probes, results, strict=True) if result}
    finally:
        agent.close()


if __name__ == "__main__":
    sys.exit(sandbox.serve(_main))
