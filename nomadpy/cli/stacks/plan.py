"""Print a stack's plan, and reject one that would lose data without the user's consent."""

from __future__ import annotations

import re
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.job.diff import diff_lines
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import each_line, say
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.stack_storage import base_name
from nomadpy.models.images import PREFIX
from nomadpy.stacks.data_changes import (
    Detached,
    Discarded,
    detached,
    discarded,
    replaces_allocations,
)
from nomadpy.stacks.deployed import StackState, mounts_of, volume_sources
from nomadpy.stacks.release_files import changed_files
from nomadpy.stacks.requests import Row, readable

__all__: list[str] = []

ALLOW_DATA_LOSS = Flag(
    "allow-data-loss",
    "Proceed even if the plan detaches or deletes data that you did not ask it to.",
)
_RELEASE = re.compile(r"/~[0-9a-f]{12}(`|$)")
_HIDDEN = ("env[", "args", "command", "entrypoint", "labels", "embeddedtmpl")


class Plan:
    """The changes to a stack in one namespace. plans: each job with the servers' plan for it."""

    def __init__(
        self,
        call: Call,
        state: StackState,
        stack: Stack,
        plans: list[tuple[JobText, Row]],
        removed: list[str],
    ) -> None:
        self._call, self._state, self._stack = call, state, stack
        self._plans, self._removed = plans, removed
        self._losses: list[Detached | Discarded] = []
        for job, plan in plans:
            if old := state.jobs.get(job.id):
                self._losses += detached(old, job.job)
                if not plan or replaces_allocations(plan):
                    self._losses += discarded(call.client, state, old, stack.storage)
        for job_id in removed:
            old = state.jobs[job_id]
            self._losses += [*detached(old, None), *discarded(call.client, state, old, None)]

    def exited_jobs(self) -> list[JobText]:
        """Return the unchanged jobs that have exited, which `up` runs again."""
        return [job for job, plan in self._plans if self._action(job, plan) == "run again"]

    def show(self) -> None:
        """Print every job's changes, without values that may be secret."""
        say(f'Plan for stack "{self._stack.name}":')
        unsaved = {
            variable.imported_path: variable.imported
            for variable in self._stack.variables
            if variable.imported
        }
        for job, plan in self._plans:
            action, old = self._action(job, plan), self._state.jobs.get(job.id)
            files = changed_files(self._call.client, old, job.job, unsaved) if old else []
            details = [*map(str, files), *_changed_uploads(old or {}, job.job)]
            details += [*self._new_volumes(job), *self._loss_lines(job.id)]
            if action == "update":
                details += diff_lines(_masked(plan["Diff"]), whole=self._call.options.on("verbose"))
            _print_job(job.id, "restart" if files and action == "unchanged" else action, details)
        for job_id in self._removed:
            _print_job(job_id, "remove", self._loss_lines(job_id))

    def show_losses(self) -> None:
        """Print only the changes to stored data."""
        if self._losses:
            say(each_line(f"{loss.job}: {loss}" for loss in self._losses))

    def check(self, *, from_files: bool = True) -> None:
        """Raise CliError unless the user asked for, or allowed, every loss."""
        losses = [
            loss
            for loss in self._losses
            if loss.job not in self._removed and not (from_files and self._was_requested(loss))
        ]
        if not losses or self._call.options.on(ALLOW_DATA_LOSS.name):
            return
        lines = ["No changes were made, because services would lose data or access to it:"]
        for loss in losses:
            lines.append(f"  {loss.job}: {loss}")
            if isinstance(loss, Discarded):
                words = ["-t=false", "-task", loss.task, loss.alloc_id[:8]]
                words += ["tar", "-cC", loss.target, "."]
                settings, namespace = self._call.client.settings, self._state.namespace
                save = proposed(settings, "alloc exec", words, namespace=namespace)
                lines.append(f"    To keep it, pause writes and run: {save} | tar -xC ./DIRECTORY")
                lines.append(
                    f"    Then mount ./DIRECTORY at {loss.target}, and add -reseed ./DIRECTORY."
                )
        if from_files and any(isinstance(loss, Detached) for loss in losses):
            lines.append(
                "The mounts in the files have not changed. Check for a missing variable, -env-file "
                "or -f, and for an image whose VOLUME has moved."
            )
        raise CliError(each_line([*lines, f"To proceed anyway, add -{ALLOW_DATA_LOSS.name}."]))

    def check_volumes_exist(self) -> None:
        """Raise CliError if a job would be stopped in favor of a version whose volume has been deleted."""
        existing = self._state.deployed().volumes
        for job, plan in self._plans:
            missing = volume_sources(job.job) - volume_sources(self._state.jobs[job.id]) - existing
            # Static and CSI volumes are not listed, but the scheduler finds them.
            if missing and plan.get("FailedTGAllocs"):
                raise CliError(
                    f"No changes were made: {job.id} needs the deleted volume {', '.join(sorted(missing))}. "
                    f"Restore the volume, or add -skip {job.id}."
                )

    def _was_requested(self, loss: Detached | Discarded) -> bool:
        storage = self._stack.storage
        if storage is None:
            return True
        if isinstance(loss, Discarded):
            [job] = (job for job, _ in self._plans if job.id == loss.job)
            new = mounts_of(job.job).get(loss.task, {}).get(loss.target)
            return new is None or new.read_only or base_name(new.source) in storage.replaced
        edited = set(storage.definitions) - set(self._state.record.definitions.get(loss.job, ()))
        return bool(edited) or base_name(loss.backing.source) in storage.replaced

    def _action(self, job: JobText, plan: Row) -> str:
        kind, old = (plan.get("Diff") or {"Type": "Added"})["Type"], self._state.jobs.get(job.id)
        if kind == "None" and old and old["Status"] == "dead" and not old["Stop"]:
            return "run again"
        return {"Added": "create", "None": "unchanged"}.get(kind, "update")

    def _new_volumes(self, job: JobText) -> list[str]:
        storage, lines = self._stack.storage, []
        if storage is None:
            return []
        for mounts in mounts_of(job.job).values():
            for target, (_, name, _) in mounts.items():
                if name not in storage.chosen.values() or name in storage.deployed.volumes:
                    continue
                line = f'creates the volume "{name}" for {target}'
                if seed := storage.seeds.get(name):
                    line += f", from {seed.path or 'the Docker volume on this machine'}"
                if previous := storage.deployed.generation(base_name(name)):
                    line += f', in place of "{previous}"{self._backup_note(previous)}'
                elif name in storage.anonymous:
                    line += ", so updates stop the old instance first; if the data is disposable, use `tmpfs`"
                lines.append(line)
        return lines

    def _backup_note(self, name: str) -> str:
        for stub in self._state.volumes:
            if stub["Name"].partition("[")[0] == name:
                path = f"/v1/volume/host/{stub['ID']}"
                if (readable(self._call.client, path, namespace=stub["Namespace"]) or {}).get(
                    "Backup"
                ):
                    return ", WITHOUT its backup schedule"
        return ""

    def _loss_lines(self, job_id: str) -> list[str]:
        return [str(loss) for loss in self._losses if loss.job == job_id]


def _changed_uploads(old: Row, new: Row) -> list[str]:
    before = mounts_of(old)
    return [
        f"files at {target}: changed"
        for task, mounts in mounts_of(new).items()
        for target, backing in mounts.items()
        if backing.source.startswith(PREFIX)
        and before.get(task, {}).get(target, backing) != backing
    ]


def _print_job(job_id: str, action: str, details: list[str]) -> None:
    say(each_line([f"  {job_id}: {action}", *(f"    {line}" for line in details if line.strip())]))


def _masked(part: Any) -> Any:
    """Return a diff without the values that often come from a file of secrets, such as `.env`."""
    if isinstance(part, list):
        return [_masked(item) for item in part if not _only_changes_variable(item)]
    if not isinstance(part, dict):
        return part
    if str(part.get("Name")).lower().startswith(_HIDDEN):
        return part | {key: "(hidden)" for key in ("Old", "New") if part.get(key)}
    return {key: _masked(value) for key, value in part.items()}


def _only_changes_variable(part: Any) -> bool:
    """Every template names the release's variable, so its diff does not show which file changed."""
    if (
        not isinstance(part, dict)
        or part.get("Name") not in ("Template", "Secret")
        or part["Type"] != "Edited"
    ):
        return False
    fields = [field for field in part.get("Fields") or () if field["Type"] != "None"]
    return bool(fields) and all(
        _RELEASE.sub("`", field["Old"]) == _RELEASE.sub("`", field["New"]) for field in fields
    )
