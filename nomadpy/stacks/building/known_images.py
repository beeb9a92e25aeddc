"""Supply a stack's images without Docker: those of a saved plan, of another stack's release, or those that run."""

import contextlib
import hashlib
from collections.abc import Iterable, Mapping
from pathlib import Path

lazy from docker.utils.build import exclude_paths

from nomadpy.api_client.errors import CliError
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.target import ImageSource
from nomadpy.models.base import Wire
from nomadpy.models.image_pins import ImagePin, pin_of
from nomadpy.models.images import PREFIX
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.runtime import programs
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.jobs import job_tasks, stack_name
from nomadpy.stacks.requests import Row

_GIT_TIMEOUT_S = 10
_UNREPEATABLE_FLAGS = ("--build-context=", "--pull", "--no-cache")
_CREDENTIAL_FLAGS = ("--secret=", "--ssh=")


class KnownImage(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A task's `image`, its pin, and its VOLUME paths if they are known."""

    image: str
    pin: ImagePin | None = None
    volumes: tuple[str, ...] | None = None

    @property
    def upload(self) -> str:
        """The cluster image that the task runs in place of its tag, or "". A pin brings its own."""
        return self.image if self.pin is None and self.image.startswith(PREFIX) else ""


type KnownImages = Mapping[str, KnownImage]
"""By `image_key`."""


def image_key(stack: str, job_id: str, task: Task) -> str:
    """Identify a task regardless of its stack's name."""
    return f"{job_id.removeprefix(f'{stack}-')}/{task.name}"


def images_of_jobs(
    jobs: Iterable[Job], volumes: Mapping[str, Iterable[str]] | None = None
) -> dict[str, KnownImage]:
    """Return the images of a stack's Docker tasks. volumes: VOLUME paths by task."""
    return {
        image_key(stack_name(job), job.id, task): KnownImage(
            image=image_of(task),
            pin=pin_of(task),
            volumes=tuple(volumes[task.name]) if volumes and task.name in volumes else None,
        )
        for job in jobs
        for _, task in job_tasks(job)
        if task.driver == "docker"
    }


def image_of(task: Task) -> str:
    """Return a task's `image`."""
    return str((task.config or {}).get("image"))


def required_uploads(
    draft: Stack, sources: Iterable[ImageSource], known: KnownImages
) -> dict[str, str]:
    """Return the upload that replaces each tag. Raises CliError unless every task of the draft has a known image."""
    built = {source.tag for source in sources if source.build or source.local_only}
    uploads: dict[str, str] = {}
    for job in draft.jobs:
        for task in _docker_tasks(job.job):
            tag = image_of(task)
            image = known.get(image_key(draft.name, job.id, task))
            if image is None:
                raise _mismatch(f'has no image for "{task.name}"')
            expected = image.pin.tag if image.pin else image.image
            if not image.upload and (tag in built or tag != expected):
                raise _mismatch(f'has {expected} for "{task.name}", but the files have {tag}')
            if uploads.setdefault(tag, image.upload) != image.upload:
                raise _mismatch(f"has several images for {tag}")
    return {tag: upload for tag, upload in uploads.items() if upload}


def running_images(
    draft: Stack,
    sources: Iterable[ImageSource],
    running: KnownImages,
    fingerprints: Mapping[str, str],
) -> tuple[dict[str, str], set[str]]:
    """Return the running upload of each tag, and the jobs that a deployment could give another image.

    fingerprints: `Record.builds`.
    """
    by_tag = {source.tag: source for source in sorted(sources, key=lambda row: bool(row.build))}
    current = build_fingerprints(by_tag.values())
    uploads: dict[str, str] = {}
    uncertain: set[str] = set()
    for job in draft.jobs:
        for task in _docker_tasks(job.job):
            if (source := by_tag.get(image_of(task))) is None:
                continue
            image = running.get(image_key(draft.name, job.id, task))
            if upload := image.upload if image else "":
                uploads.setdefault(source.tag, upload)
            is_same = source.tag in current and fingerprints.get(upload) == current[source.tag]
            if (upload or source.build or source.local_only) and not is_same:
                uncertain.add(job.id)
    return uploads, uncertain


def build_fingerprints(sources: Iterable[ImageSource]) -> dict[str, str]:
    """Return a digest of each build's inputs, by tag. A build has none unless its context is committed to Git."""
    trees: dict[str, str] = {}
    fingerprints = {}
    for source in {source.tag: source for source in sources if source.build}.values():
        *flags, context = source.build
        if any(flag.startswith(_UNREPEATABLE_FLAGS) for flag in flags):
            continue
        if context not in trees:
            trees[context] = _git_tree(context)
        with contextlib.suppress(OSError):
            if trees[context]:
                parts = [trees[context], source.dockerfile, *map(_portable, flags)]
                fingerprints[source.tag] = hashlib.sha256(ascii(parts).encode()).hexdigest()[:16]
    return fingerprints


def _portable(flag: str) -> str:
    """Return a flag of `docker build` without this machine's paths. Raises OSError."""
    if flag.startswith("--file=") and flag != "--file=-":
        return hashlib.sha256(Path(flag.removeprefix("--file=")).read_bytes()).hexdigest()
    return "" if flag.startswith(_CREDENTIAL_FLAGS) else flag


def _git_tree(directory: str) -> str:
    """Return the hash of a directory's committed contents, or "" if Docker would get anything else."""

    def git(*arguments: str) -> str:
        command = ["git", "--no-optional-locks", "-C", directory, *arguments]
        done = programs.run(command, _GIT_TIMEOUT_S)
        if done.returncode:
            raise OSError(done.stderr)
        return str(done.stdout)

    with contextlib.suppress(OSError, UnicodeError):
        tree = git("rev-parse", "-q", "--verify", "HEAD:./").strip()
        if git("status", "--porcelain", "-unormal", "."):
            return ""
        ignored = git(
            "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"
        )
        paths = [Path(name) for name in ignored.split("\0") if name]
        return "" if paths and _is_in_context(Path(directory), paths) else tree
    return ""


def _is_in_context(directory: Path, paths: Iterable[Path]) -> bool:
    """Whether a build gets any of these relative paths, or a file below one, such as compiled output that Git ignores."""
    rules = directory / ".dockerignore"
    # A Dockerfile's own rules replace those of the context.
    if not rules.is_file() or any(directory.glob("?*.dockerignore")):
        return True
    lines = map(str.strip, rules.read_text(encoding="utf-8-sig").splitlines())
    patterns = [line for line in lines if line and not line.startswith("#")]
    sent = map(Path, exclude_paths(str(directory), patterns))
    wanted = set(paths)
    return any(not wanted.isdisjoint((path, *path.parents)) for path in sent)


def _docker_tasks(job: Row) -> list[Task]:
    return [task for _, task in job_tasks(job) if task.driver == "docker"]


def _mismatch(problem: str) -> CliError:
    return CliError(
        one_line(f"No changes were made: the plan or release {problem}.")
        + "\nCheck out the files that it was made from, and use the same profiles and image tags."
    )
