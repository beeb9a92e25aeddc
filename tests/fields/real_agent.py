"""Start a real agent with some settings, and ask its scheduler what fits."""

import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.fields import mutation
from tests.support.agent_process import AgentProcess

WAIT_S = 30
_BASE = """
client {
  options = { "driver.allowlist" = "raw_exec", "fingerprint.denylist" = "env_aws" }
}
"""


def job(name="job", *, group=None, task=None, **fields: Any) -> dict[str, Any]:
    """Return a job with one small task. `task` and `group` override their fields."""
    sleeper = {
        "Name": "task",
        "Driver": "raw_exec",
        "Config": {"command": "sleep", "args": ["600"]},
        **(task or {}),
    }
    sleeper["Resources"] = {"CPU": 10, "MemoryMB": 10, **sleeper.get("Resources", {})}
    groups = [{"Name": "group", "Tasks": [sleeper], **(group or {})}]
    return {"ID": name, "Name": name, "TaskGroups": groups, **fields}


def shell(script: str) -> dict[str, Any]:
    return {"Config": {"command": "/bin/sh", "args": ["-c", script]}}


class RealAgent(AgentProcess):
    @property
    def node(self) -> dict[str, Any]:
        return self.get(f"/v1/node/{self.get('/v1/nodes')[0]['ID']}")

    def plan(self, spec: dict[str, Any]) -> dict[str, Any]:
        return self.put(f"/v1/job/{spec['ID']}/plan", {"Job": spec})

    def fits(self, **job_options: Any) -> bool:
        return not self.plan(job(**job_options))["FailedTGAllocs"]

    def allocs(self, name: str) -> list[dict[str, Any]]:
        stubs = self.get(f"/v1/job/{name}/allocations")
        return [self.get(f"/v1/allocation/{stub['ID']}") for stub in stubs]

    def soon(self, condition, what: str, wait_s: float = WAIT_S) -> Any:
        """Like `until`, for effects that a setting's default also has after a longer time."""
        deadline = time.monotonic() + wait_s
        while not (result := condition()):
            assert time.monotonic() < deadline, f"not in {wait_s} s: {what}\n{self.output}"
            time.sleep(0.05)
        return result

    @contextlib.contextmanager
    def running(self, spec: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yield a job's allocation once it has started. Afterward, wait for it to exit."""
        name = spec["ID"]

        def in_status(*statuses):
            return [alloc for alloc in self.allocs(name) if alloc["ClientStatus"] in statuses]

        self.put("/v1/jobs", {"Job": spec})
        try:
            yield self.soon(lambda: in_status("running", "complete"), f"{name} starts")[0]
        finally:
            self.put("/v1/jobs", {"Job": spec | {"Stop": True}})
            self.soon(lambda: not in_status("pending", "running"), f"{name} exits")


@contextlib.contextmanager
def real_agent(directory: Path, settings: dict[str, Any]) -> Iterator[RealAgent]:
    """settings: values by dotted path, in which `[label]` is a block's label. A mutation omits one."""
    tree: dict[str, Any] = {}
    for path, value in settings.items():
        names = path.replace("[", ".[").split(".")
        if ".".join(["agent", *(n for n in names if not n.startswith("["))]) != mutation.omitted:
            block = tree
            for name in names[:-1]:
                block = block.setdefault(name.strip("[]"), {})
            block[names[-1]] = value
    file = directory / "settings.json"
    file.write_text(json.dumps(tree))
    with RealAgent(directory, _BASE, "-dev", "-config", str(file)) as agent:
        try:
            agent.until_ready()
            yield agent
        finally:
            # A dev agent stops its tasks when it exits.
            agent.process.terminate()
            agent.exit_code()
