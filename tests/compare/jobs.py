"""Build probe jobs, run them, and read back what their tasks experienced, without the incidental details."""

import re
import urllib.parse
from typing import Any

from tests.compare.agent import Agent, until
from tests.support.docker_daemon import IMAGE

SECOND = 1_000_000_000
SLEEP = "exec sleep 600"
_END = "end of output"


def task(script: str = "true", name: str = "t", driver: str = "raw_exec", **fields: Any) -> dict:
    """A task that runs a script in BusyBox's shell, which is the same program under every driver.

    `${...}` in the script is interpolated by the agent, so the script itself must use `$NAME`.
    """
    command = {"command": "/bin/busybox", "args": ["sh", "-c", f"{script}\necho '{_END}'"]}
    config = command | ({"image": IMAGE} if driver == "docker" else {}) | fields.pop("Config", {})
    return {
        "Name": name,
        "Driver": driver,
        "Config": config,
        "Resources": {"CPU": 100, "MemoryMB": 64},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        **fields,
    }


def daemon(script: str = "true", **fields: Any) -> dict:
    """A task that runs a script, marks the end of its output, and keeps running.

    Use it to read a Docker task's output, which Nomad can lose if the container exits quickly (hashicorp/nomad#6931).
    """
    return task(f"{script}\necho '{_END}'\n{SLEEP}", **fields)


def group(*tasks: dict, name: str = "g", **fields: Any) -> dict:
    """A group that is neither restarted nor rescheduled, unless `fields` say so."""
    return {
        "Name": name,
        "Count": 1,
        "Tasks": list(tasks),
        "EphemeralDisk": {"SizeMB": 20},
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
        **fields,
    }


def template(text: str, destination: str = "local/out", **fields: Any) -> dict:
    no_wait = {"Splay": 0, "Wait": {"Min": SECOND // 10, "Max": SECOND}}
    return {"EmbeddedTmpl": text, "DestPath": destination, **no_wait, **fields}


def service(name: str, **fields: Any) -> dict:
    return {"Name": name, "Provider": "nomad", **fields}


def check(kind: str = "tcp", **fields: Any) -> dict:
    return {"Type": kind, "Interval": SECOND, "Timeout": 5 * SECOND, **fields}


def ports(*labels: str, **fields: Any) -> list[dict]:
    """A group's `Networks` with these dynamic ports."""
    return [{"DynamicPorts": [{"Label": label} for label in labels], **fields}]


def register(agent: Agent, job_id: str, *groups: dict, kind: str = "batch", **fields: Any) -> None:
    job = {"ID": job_id, "Name": job_id, "Type": kind, "TaskGroups": list(groups), **fields}
    agent.call("/v1/jobs", {"Job": job})


def allocations(agent: Agent, job_id: str, count: int) -> dict[str, Allocation]:
    """Wait for a job's allocations, and return them by group."""
    path = f"/v1/job/{urllib.parse.quote(job_id, safe='')}/allocations"
    allocs = until(
        lambda: (listed := agent.call(path)) and len(listed) >= count and listed,
        f"{count} allocations of {job_id}",
    )
    return {alloc["TaskGroup"]: Allocation(agent, alloc["ID"]) for alloc in allocs}


def run(agent: Agent, job_id: str, one_group: dict, **fields: Any) -> Allocation:
    """Register a job with one group, and return its allocation."""
    register(agent, job_id, one_group, **fields)
    return allocations(agent, job_id, 1)[one_group["Name"]]


def pairs(lines: str) -> dict[str, str]:
    """`KEY=value` lines as a dictionary."""
    return dict(line.split("=", 1) for line in lines.splitlines() if "=" in line)


def sections(output: str) -> dict[str, str]:
    """Split output at lines of the form `## NAME`."""
    parts = re.split(r"^## (.*)\n", output, flags=re.MULTILINE)
    return {name: text.rstrip("\n") for name, text in zip(parts[1::2], parts[2::2], strict=True)}


class Allocation:
    def __init__(self, agent: Agent, alloc_id: str) -> None:
        self.agent, self.id = agent, alloc_id

    def get(self) -> dict:
        return self.agent.call(f"/v1/allocation/{self.id}")

    def state(self, name: str = "t") -> dict:
        return (self.get().get("TaskStates") or {}).get(name) or {"State": "", "Restarts": 0}

    def wait_finished(self) -> str:
        """Wait for the end, and return the client status."""
        finished = ("complete", "failed")
        return until(
            lambda: (s := self.get()["ClientStatus"]) in finished and s, "the allocation to end"
        )

    def until_running(self, name: str = "t", restarts: int = 0) -> None:
        def settled() -> dict | None:
            state = self.state(name)
            runs = state["State"] == "running" and state["Restarts"] >= restarts
            return state if runs or state["State"] == "dead" else None

        if until(settled, f"task {name} to run")["State"] == "dead":
            raise RuntimeError(f"task {name} is dead: {self.events(name)}")

    def file(self, path: str) -> str:
        """A file below the allocation's directory, unchanged."""
        return self.agent.text(f"/v1/client/fs/cat/{self.id}?path={urllib.parse.quote(path)}")

    def output(self, name: str = "t", starts: int = 1) -> str:
        """Wait until the task's script has finished so many times, and return what it printed, normalized."""

        def finished() -> str:
            state = self.state(name)
            if state.get("Failed"):
                raise RuntimeError(f"task {name} failed: {self.events(name)}")
            text = self.file(f"alloc/logs/{name}.stdout.0") if state["State"] else ""
            return text if text.count(f"{_END}\n") >= starts else ""

        return self.normalized(until(finished, f"the output of {name}").replace(f"{_END}\n", ""))

    def events(self, name: str = "t") -> list[str]:
        """The task's events as `Type: message`. Restart delays have random jitter, which is removed."""
        messages = [
            f"{event['Type']}: {event['DisplayMessage']}" for event in self.state(name)["Events"]
        ]
        return self.normalized(
            [
                re.sub(r"restarting in [1-9]\S+", "restarting in <delay>", message)
                for message in messages
            ]
        )

    def services(self) -> list[dict]:
        """The allocation's registrations, normalized and sorted by name."""
        fields = ("ServiceName", "ID", "Tags", "Address", "Port", "Datacenter", "JobID")
        rows = self.agent.call(f"/v1/allocation/{self.id}/services") or []
        rows = [{key: row[key] for key in fields} | {"Port": str(row["Port"])} for row in rows]
        return self.normalized(sorted(rows, key=lambda row: row["ServiceName"]))

    def checks(self) -> list[dict]:
        """The latest results of the allocation's checks, normalized and sorted by name."""
        fields = ("Check", "Service", "Group", "Task", "Mode", "Status", "StatusCode", "Output")
        rows = (self.agent.call(f"/v1/client/allocation/{self.id}/checks") or {}).values()
        rows = [{key: row.get(key) for key in fields} for row in rows]
        return self.normalized(sorted(rows, key=lambda row: row["Check"]))

    def post(self, action: str, **body: Any) -> None:
        """action: `restart` or `signal`."""
        self.agent.call(f"/v1/client/allocation/{self.id}/{action}", body)

    def stop(self) -> None:
        self.agent.call(f"/v1/allocation/{self.id}/stop", {})

    def normalized(self, value: Any) -> Any:
        """Replace IDs, dynamic ports, the allocation's own address and the data directory with placeholders."""
        alloc = self.get()
        names = {
            self.id: "<alloc id>",
            self.id[:8]: "<short alloc id>",
            alloc["NodeID"]: "<node id>",
            str(self.agent.folder): "<agent>",
            (alloc.get("NetworkStatus") or {}).get("Address"): "<alloc ip>",
        }
        resources = alloc["AllocatedResources"]
        for holder in (resources["Shared"], *resources["Tasks"].values()):
            for network in holder.get("Networks") or ():
                for port in network.get("DynamicPorts") or ():
                    names[str(port["Value"])] = f"<port {port['Label']}>"
        if "/dispatch-" in alloc["JobID"]:
            names[alloc["JobID"].partition("/dispatch-")[2]] = "<dispatch id>"
        known = sorted(filter(None, names), key=len, reverse=True)
        pattern = re.compile(rf"(?<!\d)({'|'.join(map(re.escape, known))})(?!\d)")

        def replaced(item: Any) -> Any:
            if isinstance(item, dict):
                return {key: replaced(inner) for key, inner in item.items()}
            if isinstance(item, list):
                return [replaced(inner) for inner in item]
            return (
                pattern.sub(lambda match: names[match[0]], item) if isinstance(item, str) else item
            )

        return replaced(value)
