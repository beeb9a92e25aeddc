"""The batch job for a run: one group of workers, with their program embedded as templates."""

from importlib import resources
from typing import Any, NamedTuple

from nomadpy.runtime.units import SECOND

TASK = "worker"
LEASE_S = 120
"""Workers exit if the coordinator has been gone for this long."""
_PACKAGE = "mapreduce_worker"
_START = (
    "import os, sys; sys.path.insert(0, os.environ['NOMAD_TASK_DIR']); "
    f"from {_PACKAGE}.main import main; main()"
)


class Workers(NamedTuple):
    """The number and size of a run's workers. `python` is the interpreter's path inside the task."""

    job_id: str
    number: int
    driver: str
    image: str
    python: str
    cpu_mhz: int
    memory_mb: int
    disk_mb: int
    node_pool: str
    datacenters: list[str]

    def command(self, *arguments: str) -> list[str]:
        """The command that runs worker/main.py in the task."""
        return [self.python, "-I", "-S", "-c", _START, *arguments]


def job_of(workers: Workers, *, bridge: bool = False) -> dict[str, Any]:
    """Return the job in API form. It contains none of the user's commands, files or variables."""
    group = {
        "Name": "workers",
        "Count": workers.number,
        "Spreads": [{"Attribute": "${node.unique.id}", "Weight": 100}],
        "Networks": [{"Mode": "bridge" if bridge else "", "DynamicPorts": [{"Label": "shuffle"}]}],
        "EphemeralDisk": {"SizeMB": workers.disk_mb},
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {
            "Attempts": 3,
            "Interval": 3600 * SECOND,
            "Delay": 5 * SECOND,
            "DelayFunction": "constant",
            "Unlimited": False,
        },
        "Tasks": [_task(workers, bridge=bridge)],
    }
    return {
        "ID": workers.job_id,
        "Type": "batch",
        "Datacenters": workers.datacenters or ["*"],
        "NodePool": workers.node_pool,
        "TaskGroups": [group],
    }


def _task(workers: Workers, *, bridge: bool) -> dict[str, Any]:
    program, *arguments = workers.command("serve", str(LEASE_S))
    config: dict[str, Any] = {"command": program}
    if workers.image:
        config = {"image": workers.image, "entrypoint": [program]}
        config |= {} if bridge else {"network_mode": "host"}
    modules = resources.files("nomadpy.mapreduce.worker").iterdir()
    return {
        "Name": TASK,
        "Driver": workers.driver,
        "Config": {**config, "args": arguments},
        # The node's address does not exist in a group's own network.
        "Env": {"NOMADPY_SHUFFLE_BIND": "0.0.0.0"} if bridge else None,  # noqa: S104
        "KillSignal": "SIGTERM",
        "Resources": {"CPU": workers.cpu_mhz, "MemoryMB": workers.memory_mb},
        "LogConfig": {"MaxFiles": 2, "MaxFileSizeMB": 1},
        "Templates": [
            {
                "DestPath": f"local/{_PACKAGE}/{module.name}",
                "EmbeddedTmpl": module.read_text(encoding="utf-8"),
                "LeftDelim": "<%",
                "RightDelim": "%>",
                "Once": True,
            }
            for module in sorted(modules, key=lambda module: module.name)
            if module.name.endswith(".py")
        ],
    }
