"""Prepare the move of one job: copy what it needs, check that it can run here, and choose the order."""

import dataclasses
import json
from dataclasses import dataclass

from nomadpy.api_client.errors import CliError
from nomadpy.migration.behavior import placement_problems
from nomadpy.migration.copying import KINDS, NOT_TAKEN, Outcome, copy_all, copy_item
from nomadpy.migration.job_location import JobLocation
from nomadpy.migration.jobs import Jobs, keeps_data
from nomadpy.migration.kinds import Item, Setting
from nomadpy.migration.reading import Json
from nomadpy.migration.scheduler import MemoryLimits
from nomadpy.runtime.printable import each_line


@dataclass(frozen=True, kw_only=True)
class MoveOptions:
    """The fields are the options of `migrate-from -move`."""

    job_id: str
    namespace: str = "default"
    only: tuple[str, ...] = ()
    stop_first: bool = False
    data_ready: bool = False
    keep_edits: bool = False
    timeout_s: float = 300
    overlap_s: float = 10


@dataclass(frozen=True, kw_only=True)
class MovePlan:
    """stop_first_reason: why the job must not run twice, or "" if it may. outcomes: what was copied."""

    job: Json
    stop_first_reason: str
    outcomes: list[Outcome]


def stop_first_reason(job: Json, options: MoveOptions) -> str:
    """Return why a job must stop in one cluster before it starts in the other, or ""."""
    if job.get("Periodic"):
        return "it has a schedule"
    if keeps_data(job):
        return "it has volumes or a sticky disk"
    return "you passed -stop-first" if options.stop_first else ""


def prepare(setting: Setting, options: MoveOptions, source: JobLocation) -> MovePlan:
    """Copy the job, stopped, and the objects that it may need. Raises CliError if it cannot be moved."""
    job = _movable_job(options, source)
    setting = dataclasses.replace(setting, stopped=True, namespace=options.namespace)
    kinds = [kind.name for kind in KINDS if kind is not Jobs]
    kinds = [name for name in kinds if not options.only or name in options.only]
    outcomes = list(copy_all(setting, [options.namespace], kinds)) if kinds else []
    problems = [
        f'{outcome.kind} "{outcome.name}": {note}'
        for outcome in outcomes
        if outcome.result == NOT_TAKEN and not options.keep_edits and _is_needed(outcome, job)
        for note in outcome.notes
    ]
    item = Item(options.namespace, options.job_id, {})
    outcome = copy_item(_MovedJob(setting, job, options), item)
    if outcome.result in (NOT_TAKEN, "skipped"):
        problems += outcome.notes
    elif item.present is None or item.present["Stop"]:
        is_kept = item.present is not None and outcome.result == "unchanged"
        copied = item.present if item.present and is_kept else item.wanted
        problems += MemoryLimits(setting).lost(copied)
        problems += placement_problems(setting, options.namespace, copied)
    if problems:
        lines = [f'Job "{options.job_id}" was not moved:', *(f"  {line}" for line in problems)]
        if any("-overwrite" in problem for problem in problems):
            lines.append("To use this cluster's versions instead, add -keep-edits.")
        raise CliError(each_line(lines))
    return MovePlan(
        job=job, stop_first_reason=stop_first_reason(job, options), outcomes=[*outcomes, outcome]
    )


def _movable_job(options: MoveOptions, source: JobLocation) -> Json:
    job, name = source.read(), f'Job "{options.job_id}"'
    if job is None:
        raise CliError(
            f'{name} is not in the source\'s namespace "{options.namespace}". Check -source-namespace.'
        )
    is_template = job.get("Periodic") or job.get("ParameterizedJob")
    if job["ParentID"] or (job["Type"] in ("batch", "sysbatch") and not is_template):
        raise CliError(
            f"{name} runs once, so a move would repeat its work. Let it finish in the source."
        )
    if keeps_data(job) and not options.data_ready:
        raise CliError(
            f"{name} has volumes or a sticky disk, whose data is not copied. Stop it in the source, copy "
            "the data, and add -data-ready. If both clusters use the same storage, only add -data-ready."
        )
    if job["Stop"] and not options.data_ready:
        raise CliError(
            f"{name} is stopped in the source. To start it here anyway, add -data-ready."
        )
    return (source.last_started_version() or job) if job["Stop"] else job


def _is_needed(outcome: Outcome, job: Json) -> bool:
    """Whether the job would run with another secret than in the source, or with none."""
    if outcome.kind != "variable":
        return False
    own_path = f"nomad/jobs/{job['ID']}/"
    path = f"{outcome.name}/"
    is_own = path.startswith(own_path) or own_path.startswith(path)
    return outcome.name == "*" or is_own or outcome.name in json.dumps(job["TaskGroups"])


class _MovedJob(Jobs):
    def __init__(self, setting: Setting, job: Json, options: MoveOptions) -> None:
        super().__init__(setting)
        self._job = job
        self._options = options

    def fetch(self, item: Item) -> Json:  # noqa: ARG002
        copied: Json = json.loads(json.dumps(self._job))
        return copied

    def differences(self, item: Item, present: Json) -> list[str]:
        return [] if self._options.keep_edits else super().differences(item, present)
