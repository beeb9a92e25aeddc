"""Download a task's artifacts before it first starts."""

import asyncio
import contextlib
import os
import shutil
from pathlib import Path

import msgspec

from nomadpy.agent.alloc_dir.task_dir import owner_of
from nomadpy.agent.artifact.cache import key_of
from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.artifact.settings import ArtifactError, TaskNetwork
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.agent.template.paths import through_alloc_mount
from nomadpy.models.allocations.reserved_directories import ARTIFACTS_DIR
from nomadpy.models.jobs.task_blocks import TaskArtifact
from nomadpy.runtime.files.atomic_file import replace_file, sync_file_system


class ArtifactHook(TaskHook):
    """Artifacts are not downloaded again when a task restarts, so the task's changes to them are kept."""

    name = "artifacts"

    def __init__(self, fetcher: Fetcher) -> None:
        self._fetcher = fetcher

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        artifacts = subject.task.artifacts
        if not artifacts:
            return Prepared()
        staging_dir = Path(subject.paths.task).parent / ARTIFACTS_DIR
        environment = await subject.environment()
        owner = await asyncio.to_thread(owner_of, subject.task.user)
        network = _network_of(subject)
        fetcher = self._fetcher.within(network) if network else self._fetcher
        reported = False
        for number, raw in enumerate(artifacts):
            artifact = interpolated(raw, environment)
            if path := artifact.relative_dest:
                path = through_alloc_mount(path, subject.task.driver, subject.paths)
                artifact = msgspec.structs.replace(artifact, relative_dest=path)
            done = staging_dir / f"{subject.task.name}.{key_of(artifact)}"
            if await asyncio.to_thread(done.exists):
                continue
            if not reported:
                subject.say("Client is downloading artifacts", kind="Downloading Artifacts")
                reported = True
            try:
                work = await asyncio.to_thread(
                    _create_staging_dir, staging_dir / f"{subject.task.name}-{number}"
                )
                await fetcher.fetch(
                    artifact, work, subject.paths, owner if artifact.chown else None
                )
                await asyncio.to_thread(_mark_done, done)
            except (ArtifactError, OSError) as error:
                reason = error.message if isinstance(error, ArtifactError) else str(error)
                subject.say(reason, kind="Failed Artifact Download")
                recoverable = not isinstance(error, ArtifactError) or error.recoverable
                raise SetupError(
                    f"failed to download artifact {reason}", recoverable=recoverable
                ) from error
        return Prepared()


def _mark_done(marker: Path) -> None:
    """The marker must not outlive the files in a power cut, or the task would restart with empty ones."""
    sync_file_system(marker.parent)
    replace_file(marker, b"", 0o644)


def interpolated(artifact: TaskArtifact, environment: TaskEnvironment) -> TaskArtifact:
    """Interpolate the artifact's `${...}` variables, using host paths."""
    resolve = environment.resolve_on_host
    return msgspec.convert(resolve(msgspec.to_builtins(artifact)), TaskArtifact)


def _network_of(subject: HookedTask) -> TaskNetwork | None:
    network, alloc = subject.alloc_network, subject.alloc
    if network is None:
        return None
    policy = alloc.job.network_policy if alloc.job else None
    is_connected = bool(network.status.address)
    return TaskNetwork(
        path=network.namespace,
        job=(alloc.namespace, (alloc.job.parent_id if alloc.job else "") or alloc.job_id),
        is_connected=is_connected,
        may_use_proxy=is_connected and (policy is None or policy.egress is None),
    )


def _create_staging_dir(work: Path) -> Path:
    """Create an empty private directory, replacing any left by a killed agent."""
    with contextlib.suppress(FileExistsError):
        os.mkdir(work.parent, 0o700)
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(mode=0o700)
    return work
