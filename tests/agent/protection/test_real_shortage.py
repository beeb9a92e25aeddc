"""A real agent kills a leaking task. The host is not short: the agent is told that it is small, and the leak ends at 200 MiB."""

import contextlib
import sys

import pytest

from nomadpy.api_client.client import Client
from nomadpy.sdk.testing import dev_agent
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

CONFIG = 'client {\nmemory_total_mb = 400\noptions { "host.protect" = "true" }\n}'
STEADY = "import time; held = b'x' * (110 << 20); time.sleep(600)"
LEAK = (
    "import time; held = [(b'x' * (1 << 20), time.sleep(0.2)) for _ in range(200)]; time.sleep(600)"
)


def job(name, code, memory_mb):
    config = {"command": sys.executable, "args": ["-c", code]}
    task = {
        "Name": "t",
        "Driver": "raw_exec",
        "Config": config,
        "Resources": {"MemoryMB": memory_mb},
    }
    return {"Job": {"ID": name, "TaskGroups": [{"Name": "g", "Tasks": [task]}]}}


def test_the_leak_is_killed_and_named_and_the_larger_task_survives():
    with dev_agent(CONFIG) as sdk, contextlib.closing(Client(sdk.settings)) as client:

        def exits(name):
            allocs = client.get(f"/v1/job/{name}/allocations")
            states = [state for alloc in allocs for state in (alloc["TaskStates"] or {}).values()]
            return [e for state in states for e in state["Events"] if e["Type"] == "Terminated"]

        (node,) = client.get("/v1/nodes", {"resources": True})
        assert node["ReservedResources"]["Memory"]["MemoryMB"] == 200
        client.put("/v1/jobs", job("steady", STEADY, 150))
        client.put("/v1/jobs", job("leak", LEAK, 20))
        event = wait(lambda: exits("leak"), "the kill")[0]
        assert event["Details"]["oom_killed"] == "true"
        assert "its host ran short of memory" in event["Message"]
        (alert,) = wait(
            lambda: [a for a in client.get("/v1/alerts") if a["Kind"] == "out-of-memory"]
        )
        assert alert["Subject"] == "job/leak"
        assert "leak (+" in alert["Cause"]
        assert not exits("steady")
