"""Deploy a release to another namespace or cluster, with its images and the target's variables. Functions raise CliError."""

import dataclasses
import posixpath
from typing import NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.routes.releases import note_promotion
from nomadpy.api_client.views import views
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.model import slug
from nomadpy.importers.saved_project import SavedProject
from nomadpy.importers.service_inputs import NOT_STORED
from nomadpy.local.images import StoredImage
from nomadpy.models.images import PREFIX, mounted_images
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.history import DEPLOYED, Release
from nomadpy.models.stacks.release import ReleaseOrigin
from nomadpy.runtime.printable import in_sentence, one_line
from nomadpy.stacks.addresses import addresses_of
from nomadpy.stacks.building.data_images import SECRET_NAME
from nomadpy.stacks.building.identity import origin_of
from nomadpy.stacks.building.known_images import KnownImage, images_of_jobs
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.history import History
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.status import require_history
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.planning.report import unset_variables
from nomadpy.stacks.release_files import compose_secrets, uploaded_files
from nomadpy.stacks.requests import Row, create_namespace
from nomadpy.stacks.stored_inputs import read_inputs, read_projects

_FROM_CHECKOUT = "Promote it from a checkout of its commit, with -f compose.yaml."
_NOTE_ATTEMPTS = 3


class SourceRelease(NamedTuple):
    """A release that has passed. jobs: its stored versions."""

    state: StackState
    release: Release
    origin: ReleaseOrigin
    jobs: list[Row]


class Promotion:
    """Call `plan`, apply the result with a `Deployer` for the target, then call `record`."""

    def __init__(
        self,
        source: Client,
        target: Client,
        stack: str,
        sources: Sources,
        number: int | None = None,
    ) -> None:
        """sources: the target's name and options. Without paths, the release's own saved files are used.

        number: defaults to the newest release of the checkout's commit, or without one, to the newest release.
        """
        self._source = source
        self._target = target
        self._namespace = target.settings.namespace or "default"
        self._sources = dataclasses.replace(
            sources, name=slug(sources.name or stack), namespace=self._namespace
        )
        state, history = require_history(source, stack)
        if self._is_same_cluster and (state.namespace, state.name) == (
            self._namespace,
            self._sources.name,
        ):
            raise UsageError(
                "The target is the stack itself. Choose another with -to-namespace, -to-context or -to-stack."
            )
        if state.stored is None:
            raise CliError(
                "A promotion needs the servers' history of the stack. Run `nomadpy cluster finalize` first."
            )
        commit = origin_of(sources).commit if sources.paths else ""
        self.promoted = choose_release(state, history, number, commit)

    def plan(self, lock: DeployLock) -> StackPlan:
        """Copy the images that the target lacks, and plan its release. Nothing is built."""
        sources = self._sources
        specs = views(Job, self.promoted.jobs)
        images = images_of_jobs(specs)
        _require_exact(images)
        references = {image.image for image in images.values() if image.image.startswith(PREFIX)}
        if not sources.paths:
            project = self._saved_project(specs)
            sources = dataclasses.replace(
                sources,
                paths=project.paths,
                saved=project,
                keep_missing=True,
                map_host_dirs=project.map_host_dirs,
            )
            groups = (group for job in specs for group in job.task_groups or ())
            references.update(image for group in groups for image in mounted_images(group))
        if create_namespace(self._target, self._namespace):
            self._target.report(
                f'Created namespace "{self._namespace}"', "namespace", self._namespace
            )
        lock.acquire(self._namespace, sources.name)
        volumes = {reference: self._copy(reference) for reference in sorted(references)}
        images = {
            key: replace(image, volumes=volumes.get(image.image)) for key, image in images.items()
        }
        plan = plan_project(self._target, dataclasses.replace(sources, images=images), lock=lock)
        self._check_variables(plan)
        self._check_host_names(plan)
        state, release, origin, _ = self.promoted
        built = state.record.builds
        scope = plan.scope._replace(
            origin=ReleaseOrigin(commit=origin.commit, subject=origin.subject),
            promoted_from=self._label(self._source, state.namespace, state.name, release.number),
            builds={reference: built[reference] for reference in sorted(references & built.keys())},
        )
        return dataclasses.replace(plan, scope=scope)

    def record(self, number: int) -> None:
        """Note the target's release in the source's history. A failure is a warning, because the deployment stands."""
        state = self.promoted.state
        target = self._label(self._target, self._namespace, self._sources.name, number)
        for attempt in range(1, _NOTE_ATTEMPTS + 1):
            try:
                note_promotion(
                    self._source, state.namespace, state.name, self.promoted.release.number, target
                )
            except CliError as error:
                is_conflict = isinstance(error, ApiError) and error.code == 409
                if is_conflict and attempt < _NOTE_ATTEMPTS:
                    continue
                self._target.warn(
                    f"{error}\nThe source's history lacks this promotion. Run the command again to add it."
                )
            return

    @property
    def _is_same_cluster(self) -> bool:
        source, target = self._source.settings, self._target.settings
        return (source.address, source.ssh, source.region) == (
            target.address,
            target.ssh,
            target.region,
        )

    def _label(self, client: Client, namespace: str, stack: str, number: int) -> str:
        label = f"release {number} of {namespace}/{stack}"
        if self._is_same_cluster:
            return label
        return f"{label} on {client.settings.context or urlsplit(client.settings.address).netloc}"

    def _copy(self, reference: str) -> tuple[str, ...]:
        """Return the image's VOLUME paths."""
        image = StoredImage(self._source, self.promoted.state.namespace, reference)
        copied = image.copy_to(self._target, self._namespace)
        self._target.report(f"Copied {image.name}: {copied.summary}", "image", image.name)
        return image.volumes()

    def _saved_project(self, specs: list[Job]) -> SavedProject:
        """Return the release's files, without any of the source's values."""
        state, release, _, _ = self.promoted
        digests = {job.digest for job in release.jobs.values()}
        projects = [row for row in read_projects(self._source, state) if digests <= row.job_digests]
        if not projects:
            raise CliError(
                f"No changes were made: the cluster has no Compose file for all of release {release.number} that this token can read. {_FROM_CHECKOUT}"
            )
        project = projects[-1]
        secrets = {tree.secret for tree in project.trees.values() if tree.secret}
        for job in specs:
            declared = compose_secrets(job)
            for (task, path), content in uploaded_files(self._source, job).items():
                is_secret = (task, path) in declared or SECRET_NAME.fullmatch(
                    posixpath.basename(path)
                )
                if is_secret and content in project.contents.values():
                    secrets.add(path)
        if secrets:
            raise CliError(
                one_line(
                    f"No changes were made: the release has secret files of its own environment ({', '.join(sorted(secrets))})."
                )
                + f"\n{_FROM_CHECKOUT} That uses your files, or with -keep-missing, those that the target runs."
            )
        # A build does not run, but its variables must still be set.
        variables = {
            name: value
            for name, value in project.variables.items()
            if value == NOT_STORED or name == "HOME"
        }
        return replace(
            project, variables=variables, fixed={}, stored=set(), counts={}, job_digests=set()
        )

    def _check_variables(self, plan: StackPlan) -> None:
        """A new target has no running release that would show what is missing."""
        storage = plan.checked.stack.storage
        if storage is None or self._sources.clear_missing:
            return
        unset = set(unset_variables(plan))
        missing: set[str] = set()
        for job in self.promoted.jobs:
            for task, inputs in (read_inputs(self._source, job) or {}).items():
                if (checkout := storage.checkouts.get(task)) is None:
                    continue
                needed = {name for name, value in inputs.variables.items() if value}
                missing |= (needed & unset) - checkout.indirect
                for path, values in inputs.env_files.items():
                    if checkout.inputs.env_files.get(path) == {}:
                        missing |= values.keys()
        if missing:
            raise CliError(
                one_line(
                    f"No changes were made: the release has a value for {in_sentence(sorted(missing))}, but the target has none."
                )
                + "\nStore the target's values with `nomadpy stack env set`, or add -clear-missing."
            )

    def _check_host_names(self, plan: StackPlan) -> None:
        """Another cluster would not reject a name that the source already serves."""
        taken = _urls(self._source, self.promoted.state, self.promoted.jobs)
        taken -= _urls(self._target, plan.state, list(plan.state.jobs.values()))
        planned = {url for _, url in addresses_of(self._target, plan.checked.stack)}
        if shared := sorted(taken & planned):
            raise CliError(
                one_line(
                    f"No changes were made: the target would get the source's address {in_sentence(shared)}."
                )
                + "\nUse a variable for the host name, or promote with the target's override file in -f."
            )


def choose_release(
    state: StackState, history: History, number: int | None, commit: str
) -> SourceRelease:
    """Return the release to promote. commit: that of the checkout whose files are used, or "". Pure."""
    attempts = {row.number: history.attempt_of(row) for row in history.releases}
    commits = {key: row.origin.commit for key, row in attempts.items() if row and row.origin.commit}
    candidates = [row for row in history.releases if number in (None, row.number)]
    if not candidates:
        raise CliError(
            f'Stack "{state.name}" has no such release. To list its releases, run: nomadpy stack history {state.name}'
        )
    if number is None and commit and commits:
        candidates = [
            row for row in candidates if _is_same_commit(commits.get(row.number, ""), commit)
        ]
        if not candidates:
            raise CliError(
                f'No changes were made: no release of stack "{state.name}" was deployed from commit {commit}. '
                "Deploy that commit there first, or choose a release with -release."
            )
    release = candidates[-1]
    attempt = attempts[release.number]
    status = history.status(release)
    if attempt and status == DEPLOYED and attempt.phase != "done":
        status = "still being watched"
    elif attempt and status == DEPLOYED and attempt.verdict == "unknown":
        status = "unproven"
    if status != DEPLOYED:
        has_verdict = attempt is not None and attempt.verdict
        advice = "Choose another" if has_verdict else "Wait for its verdict, or choose another"
        raise CliError(
            f'No changes were made: release {release.number} of stack "{state.name}" has not passed; its status is "{status}". '
            f"{advice} with -release."
        )
    versions = {job_id: history.versions_in(release, job_id) for job_id in release.jobs}
    if purged := sorted(job_id for job_id, rows in versions.items() if not rows):
        raise CliError(
            one_line(
                f"No changes were made: the cluster no longer has {in_sentence(purged)} of release {release.number}."
            )
        )
    origin = attempt.origin if attempt else ReleaseOrigin()
    return SourceRelease(state, release, origin, [rows[0] for rows in versions.values()])


def _is_same_commit(first: str, second: str) -> bool:
    """Clones abbreviate a hash differently. A checkout with uncommitted changes matches nothing."""
    if not first or first.endswith("-dirty") or second.endswith("-dirty"):
        return False
    return first.startswith(second) or second.startswith(first)


def _require_exact(images: dict[str, KnownImage]) -> None:
    if tags := sorted(
        {row.image for row in images.values() if not row.pin and "@sha256:" not in row.image}
    ):
        raise CliError(
            one_line(
                f"No changes were made: the release has no digest for {in_sentence(tags)}, so the target could get another image."
            )
            + "\nDeploy the source again with `nomadpy up` to pin it. In a job file, add the digest to the image."
        )


def _urls(client: Client, state: StackState, jobs: list[Row]) -> set[str]:
    texts = [JobText(job["ID"], state.namespace, "", job) for job in jobs]
    return {url for _, url in addresses_of(client, Stack(state.name, texts, [], []))}
