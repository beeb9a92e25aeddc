"""Copies the scheduler configuration, and finds the jobs whose memory limits depend on it."""

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ignoring_status
from nomadpy.migration.kinds import Item, Kind, Setting, SkippedError
from nomadpy.migration.reading import Json, one_of

PATH = "/v1/operator/scheduler/configuration"
FLAG = "-scheduler-config"
_OVERSUBSCRIPTION = "MemoryOversubscriptionEnabled"
_COPIED = ("SchedulerAlgorithm", "PreemptionConfig", _OVERSUBSCRIPTION)
"""The others pause a cluster, which an operator may do to the source during a migration."""


class SchedulerConfig(Kind):
    """It affects every job in the destination, so -overwrite is not enough to change it."""

    name, list_path, path = "scheduler-config", PATH, PATH

    def rows(self, namespace: str) -> list[Json]:  # noqa: ARG002
        config = _config(self.setting.source)
        return [{**config, "Name": "cluster"}] if config else []

    def read(self, item: Item) -> Json:
        return {name: item.row[name] for name in _COPIED if item.row.get(name) not in (None, "")}

    def find(self, item: Item) -> Json | None:  # noqa: ARG002
        return _config(self.setting.target)

    def differences(self, item: Item, present: Json) -> list[str]:
        current = _flattened(present)
        return [
            f"{name} from {_word(current.get(name))} to {_word(value)}"
            for name, value in _flattened(item.wanted).items()
            if value != current.get(name)
        ]

    def check_replacement(self, differences: str) -> None:
        if not self.setting.scheduler_config:
            raise SkippedError(f"add {FLAG} to change {differences}, for all jobs in this cluster")

    def write(self, item: Item) -> None:
        assert item.present is not None
        query = {"cas": item.present["ModifyIndex"]}
        if not self.setting.target.put(PATH, item.present | item.wanted, query)["Updated"]:
            raise SkippedError("it was modified during the copy; run the command again")


class MemoryLimits:
    """Compares what `memory_max` means in the two clusters. Methods raise CliError."""

    def __init__(self, setting: Setting) -> None:
        self._setting = setting
        self._by_pool: dict[str, tuple[bool | None, bool | None]] = {}

    def lost(self, job: Json) -> list[str]:
        """Describe the tasks that may use more memory in the source than here."""
        return [
            f'task "{name}" is killed above {memory_mb} MiB, because its memory_max needs memory '
            f"oversubscription, which is off here: add {FLAG}, or raise its memory"
            for name, memory_mb in _borrowers(job)
            if self._is_enabled(job) in ((True, False), (None, False))
        ]

    def gained(self, job: Json) -> list[str]:
        """Describe the tasks whose `memory_max` starts to apply."""
        return [
            f'task "{name}" can use more than {memory_mb} MiB, because memory oversubscription is on here'
            for name, memory_mb in _borrowers(job)
            if self._is_enabled(job) == (False, True)
        ]

    def _is_enabled(self, job: Json) -> tuple[bool | None, bool | None]:
        """Return the setting for the job's pool in the source and in the destination, or None if it is hidden."""
        pool, setting = job.get("NodePool") or "default", self._setting
        if pool not in self._by_pool:
            self._by_pool[pool] = (
                _oversubscribes(setting.source, pool, {}),
                _oversubscribes(setting.target, pool, setting.planned_objects),
            )
        return self._by_pool[pool]


def _oversubscribes(
    client: Client, pool_name: str, planned: dict[tuple[str, str, str], Json]
) -> bool | None:
    pool = planned.get(("node-pool", "", pool_name))
    # Before Nomad 1.6, the path is interpreted as a node ID.
    with ignoring_status(400, 403, 500):
        pool = pool or one_of(client, f"/v1/node/pool/{escaped(pool_name)}")
    override = ((pool or {}).get("SchedulerConfiguration") or {}).get(_OVERSUBSCRIPTION)
    if override is not None:
        return bool(override)
    with ignoring_status(403):
        config = planned.get((SchedulerConfig.name, "", "cluster")) or _config(client)
        return bool(config.get(_OVERSUBSCRIPTION)) if config else None
    return None


def _borrowers(job: Json) -> list[tuple[str, int]]:
    """Return the name and reservation of each task with a higher `memory_max`."""
    borrowers = []
    for group in job["TaskGroups"]:
        for task in group["Tasks"]:
            resources = task.get("Resources") or {}
            memory_mb, max_mb = resources.get("MemoryMB") or 0, resources.get("MemoryMaxMB") or 0
            if max_mb < 0 or max_mb > memory_mb:
                borrowers.append((f"{group['Name']}.{task['Name']}", memory_mb))
    return borrowers


def _config(client: Client) -> Json | None:
    config: Json | None = (one_of(client, PATH) or {}).get("SchedulerConfig")
    return config


def _flattened(config: Json) -> Json:
    preemption = config.get("PreemptionConfig") or {}
    flat = {name: value for name, value in config.items() if name != "PreemptionConfig"}
    return flat | {f"PreemptionConfig.{name}": value for name, value in preemption.items()}


def _word(value: object) -> str:
    return str(value).lower()
