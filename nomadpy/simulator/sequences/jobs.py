"""Build a sequence's job, so that neither random placement nor timing decides what its tasks experience."""

from string import ascii_lowercase

from nomadpy.runtime.units import SECOND
from nomadpy.simulator.sequences.steps import Sequence
from nomadpy.simulator.sequences.target import KILL_TIMEOUT_S, Row

GROUP = "group"
KILL_SIGNAL = "SIGUSR1"
_LOCATIONS = (("dc1", "dc2"), ("dc2", "dc3"), ("dc3", "dc1"))
"""A preferred datacenter and a spare one. Each move leaves the preferred one."""


class JobFile:
    """The job as its user last edited it."""

    def __init__(self, job_id: str, sequence: Sequence, task: Row) -> None:
        self.id = job_id
        self.count = next((n for n in (2, 3) if f"count={n}" in sequence.options), 1)
        self._sequence = sequence
        self._task = task
        self._updates = self._moves = self._tweaks = 0
        self._is_broken = False

    def edit(self, action: str) -> None:
        """Apply a step. `tweak` is a change that needs no new tasks. Any edit repairs a broken version."""
        if action in ("update", "break") or self._is_broken:
            self._updates += 1
            self._is_broken = action == "break"
        self._moves += action == "move"
        self._tweaks += action == "tweak"

    @property
    def version(self) -> str:
        """The letter that the tasks of the current file report."""
        return ascii_lowercase[self._updates % len(ascii_lowercase)]

    @property
    def dependency_id(self) -> str:
        """The job that this one waits for, with the option `depends`."""
        return f"{self.id}-dependency"

    def render_dependency(self) -> Row:
        """Return the batch job that this one waits for."""
        sequence = Sequence("batch", options=(), steps=())
        return JobFile(self.dependency_id, sequence, self._task).render()

    def render(self) -> Row:
        """Return the job in the API's form."""
        sequence = self._sequence
        location = _LOCATIONS[self._moves % len(_LOCATIONS)]
        job: Row = {
            "ID": self.id,
            "Name": self.id,
            "Type": sequence.job_type,
            "Datacenters": ["*"] if sequence.is_per_node and not self._moves else list(location),
            "TaskGroups": [self._group()],
        }
        if not sequence.is_per_node:
            # Together, these outweigh the preference for nodes without the job's other instances.
            job["Affinities"] = [
                {"LTarget": "${node.datacenter}", "Operand": "=", "RTarget": name, "Weight": weight}
                for name, weight in zip(location, (50, -50), strict=True)
            ]
        if "periodic" in sequence.options:
            job["Periodic"] = {"Specs": ["0 0 1 1 * 2099"], "SpecType": "cron", "Enabled": True}
        if "parameterized" in sequence.options:
            job["ParameterizedJob"] = {"Payload": "optional"}
        if "depends" in sequence.options:
            job["DependsOn"] = [{"Job": self.dependency_id}]
        return job

    def _group(self) -> Row:
        sequence, options = self._sequence, self._sequence.options
        task = self._task | {
            "Name": "task",
            "Env": {"VERSION": self.version} | ({"BROKEN": "1"} if self._is_broken else {}),
            "KillSignal": KILL_SIGNAL,
            "KillTimeout": (KILL_TIMEOUT_S - self._tweaks) * SECOND,
            "Resources": {"CPU": 1, "MemoryMB": 32},
            "LogConfig": {"Disabled": True, "MaxFiles": 1, "MaxFileSizeMB": 1},
        }
        group: Row = {
            "Name": GROUP,
            "Count": self.count,
            "Tasks": [task],
            "EphemeralDisk": {
                "SizeMB": 10,
                "Sticky": sequence.keeps_disk,
                "Migrate": "migrate" in options,
            },
            "RestartPolicy": {
                "Attempts": int("restarts" in options),
                "Delay": SECOND,
                "Interval": 3600 * SECOND,
                "Mode": "fail",
            },
        }
        health = {
            "HealthCheck": "task_states",
            "MinHealthyTime": (60 if self._is_broken else 1) * SECOND,
            "HealthyDeadline": KILL_TIMEOUT_S * SECOND,
        }
        if not sequence.is_per_node:
            group["ReschedulePolicy"] = {
                "Attempts": 0 if self._is_broken else 20,
                "Interval": 3600 * SECOND,
                "Delay": 5 * SECOND,
                "DelayFunction": "constant",
                "Unlimited": False,
            }
        if sequence.job_type == "service":
            # Drains and system deployments choose their next instance at random, so they replace all of them together.
            group["Migrate"] = health | {"MaxParallel": 3}
        if sequence.job_type in ("service", "system"):
            group["Update"] = health | {
                "MaxParallel": 3 if sequence.is_per_node else 1,
                "ProgressDeadline": 0,
                "Canary": int("canary" in options),
                "AutoRevert": "auto-revert" in options,
            }
        return group
