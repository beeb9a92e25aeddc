"""Convert a Compose project for a live cluster, so that it keeps the data that its stack already has."""

import contextlib
import dataclasses
import os
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache, cached_property

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.settings import format_command
from nomadpy.importers.compose.project import project_name
from nomadpy.importers.inputs import Inputs, Sandbox
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.model import slug
from nomadpy.importers.registry import convert
from nomadpy.importers.report import Finding
from nomadpy.importers.saved_project import NEEDS_CHECKOUT, SavedProject
from nomadpy.importers.service_inputs import NOT_STORED, Fallbacks, ProjectIdentity
from nomadpy.importers.stack_storage import PrivateValues, StackStorage, base_name
from nomadpy.importers.target import ImageSource
from nomadpy.local.builds import ImageBuilder
from nomadpy.local.docker_cli import LocalImage, builder
from nomadpy.local.images import look_up
from nomadpy.models.image_pins import ImagePin, pin_of, registry_tag
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.stacks.secret_references import references_in
from nomadpy.models.stacks.variables import record_path, variables_path
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.building import gpus, local_docker
from nomadpy.stacks.building.data_images import DataImages
from nomadpy.stacks.building.edited_mounts import MountComparer, check_edits
from nomadpy.stacks.building.identity import check_identity
from nomadpy.stacks.building.known_images import KnownImage, image_key
from nomadpy.stacks.building.missing_inputs import RunningInputs, input_reads
from nomadpy.stacks.building.moving_in import MovingIn, place_volumes
from nomadpy.stacks.building.pins import ImageRequest, Pinner, deployed_pins
from nomadpy.stacks.building.private_images import PrivateImages, running_uploads
from nomadpy.stacks.building.private_values import ValueHider
from nomadpy.stacks.building.recreation import mark_recreated
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.cluster import (
    may_mount,
    may_run_docker,
    node_architecture,
)
from nomadpy.stacks.data_changes import replaces_allocations, written_files
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.jobs import job_tasks, task_names
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.release_files import with_release_variables
from nomadpy.stacks.releases.secrets import PLAIN_VALUE_ADVICE, check_references, read_secret
from nomadpy.stacks.selection import only
from nomadpy.stacks.stored_inputs import read_projects

Provide = Callable[[ImageSource], str] | None


class ComposeConversion:
    """Call `draft` and `check`, which change nothing, then build the images, then call `finish`. All raise CliError."""

    def __init__(
        self, client: Client, sources: Sources, inputs: Inputs, lock: DeployLock | None = None
    ) -> None:
        self.inputs, self._lock = inputs, lock
        self._client, self._sources = client, sources
        self._namespace = inputs.namespace or "default"
        self._images = DataImages(client, self._namespace, is_read_only=sources.is_read_only)
        self._project = ""
        self._image_volumes: dict[str, Sequence[str] | None] = {}
        self._pins: dict[str, ImagePin] = {}
        self._uploaded: set[str] = set()
        self._uninspected: dict[str, str] = {}
        self._replaced_tasks: set[str] = set()
        self._creates_volumes = True
        self.identity: ProjectIdentity | None = None
        self.variable_indexes: dict[str, int] = {}
        """See `StackRevision.variables`. Available after the first draft."""
        self.unresolved: set[str] = set()
        """The jobs whose tags a deployment would look up again, but this token cannot."""
        self.uninspected_tasks: set[str] = set()
        """The tasks whose VOLUME paths a read-only plan does not know."""
        self._stored: dict[str, str] = {}
        self._warned: set[str] = set()
        self._written_files = cache(lambda: written_files(client, self.state, self.state.specs))
        self._recorded = SavedProject(map_host_dirs=sources.map_host_dirs)

    @cached_property
    def state(self) -> StackState:
        """The deployed stack. Available after the first draft."""
        if self._lock:
            self._lock.acquire(self._namespace, slug(self._project))
        return read_stack(self._client, self._namespace, slug(self._project))

    def draft(self, provide: Provide = None) -> tuple[Stack, list[Finding]]:
        """Return the stack with placeholders for uploads, and the report."""
        self._images.dry_run = True
        return self._convert(provide)

    def check(self, draft: Stack, whole: Stack | None = None) -> None:
        """Reject a draft of another project, or one whose services lack inputs."""
        self.identity = check_identity(self._client, self._sources, self.state, whole or draft)
        _storage_of(draft).project = self.identity
        storage, tasks = (
            _storage_of(draft),
            {task for job in draft.jobs for task in task_names(job.job)},
        )
        self._running.check(self._sources, storage, tasks & storage.checkouts.keys())
        self._moving_in.check(storage)
        check_edits(draft, self.state, storage)
        self._warn_of_overrides(storage, tasks)

    def _warn_of_overrides(self, storage: StackStorage, tasks: set[str]) -> None:
        """A pipeline's old copy of a password must not silently replace a rotated one."""
        stored = self._supplied.fallbacks.stored
        for inputs in (storage.checkouts[task].inputs for task in tasks & storage.checkouts.keys()):
            for name, value in {**inputs.env_files.get(".env", {}), **inputs.variables}.items():
                is_comparable = not references_in(stored.get(name, ""))
                if is_comparable and value not in (stored.get(name, value), NOT_STORED):
                    self._warn(
                        f"Warning: the shell or -env-file overrides the value of {name} that the cluster stores for this stack."
                    )

    @cached_property
    def _running(self) -> RunningInputs:
        return RunningInputs(self._client, self.state)

    @cached_property
    def _supplied(self) -> Inputs:
        """The inputs with what the cluster adds. Raises NomadError."""
        self._project = owner = project_name(self.inputs)
        state = self.state  # This waits for the lock, during which the variables can change.
        if previews := is_preview(owner) and bool(self._sources.paths):
            owner = project_name(self._sources.inputs())
        path = variables_path(slug(owner), previews=previews)
        reads = [*input_reads(state), Read(f"/v1/var/{path}", {"namespace": self._namespace})]
        with self._client.read_ahead(reads):
            running = self._running
            variable = read_secret(self._client, path, self._namespace, optional=True)
        stored = self._stored = dict(variable.items or {}) if variable else {}
        stored.update(self._sources.pending_items.get(path, {}))
        self.variable_indexes = {path: variable.modify_index if variable else 0}
        inputs = dataclasses.replace(self.inputs, name=self._project, fallbacks=Fallbacks(stored))
        if is_preview(self._project):
            inputs.sandbox = inputs.sandbox or Sandbox()
        if self._sources.keep_missing:
            inputs = running.supply(inputs, self._sources.services)
        if saved := self._sources.saved:
            inputs.fallbacks.variables = saved.variables | inputs.fallbacks.variables
            unset, files = saved.stored - stored.keys(), inputs.fallbacks.env_files
            for name in unset:
                inputs.fallbacks.variables.pop(name, None)
            if ".env" in files:
                files[".env"] = {k: v for k, v in files[".env"].items() if k not in unset}
        return self._recorded.recording(inputs)

    def finish(
        self,
        draft: Stack,
        provide: Provide = None,
        inspected: Mapping[str, LocalImage] | None = None,
        uploaded: Collection[str] = (),
        private: PrivateImages | None = None,
    ) -> Stack:
        """Pin the images, upload the mounted files, and return the final form of the draft's jobs.

        inspected: known images, by tag. uploaded: the tags that `provide` replaces with cluster images.
        """
        requests = [
            request for request in self._image_requests(draft) if request.tag not in uploaded
        ]
        pinner = Pinner(self._client, self.state, pull=self._sources.pull, private=private)
        known = self._known_images(draft)
        if self._sources.images is not None:
            self._pins = {task: image.pin for task, image in known.items() if image.pin}
        elif self._can_resolve(requests):
            self._pins = pinner.pins(requests)
        else:
            self._pins = pinner.kept_pins(requests)
        if not self.inputs.compose_semantics:
            return self._convert(provide)[0] if self._pins else draft
        self._images.dry_run, self._uploaded = False, set(uploaded)
        self._written_files.cache_clear()
        listed = dict(pinner.node_volumes)
        for _, task in (pair for job in draft.jobs if known for pair in job_tasks(job.job)):
            if (image := known.get(task.name)) and image.volumes is not None:
                name = image.pin.reference if image.pin else (task.config or {})["image"]
                listed[name] = list(image.volumes)
        self._inspect_images(draft, inspected or {}, listed)
        job_ids = {job.id for job in draft.jobs}
        stack = self._release(provide, job_ids)
        # A task that is replaced anyway gets its missing volumes now. The plan names what it loses.
        unprotected = {task for task, _ in _storage_of(stack).unprotected}
        for job in stack.jobs:
            if task_names(job.job) & unprotected and self._is_replaced(job):
                self._replaced_tasks |= task_names(job.job)
        if self._replaced_tasks:
            stack = self._release(provide, job_ids)
        check_references(stack)
        self._check_requests(stack)
        # The images' own volumes, and what the services wrote during the build, are known only now.
        self._moving_in.require_choice(_storage_of(stack))
        check_edits(stack, self.state, _storage_of(stack))
        self._warn_about(stack)
        return place_volumes(stack, self.state, _storage_of(stack))

    def _known_images(self, draft: Stack) -> dict[str, KnownImage]:
        """Return `Sources.images` by task."""
        images = self._sources.images or {}
        return {
            task.name: images[key]
            for job in (draft.jobs if images else ())
            for _, task in job_tasks(job.job)
            if (key := image_key(draft.name, job.id, task)) in images
        }

    def _can_resolve(self, requests: list[ImageRequest]) -> bool:
        """Only a token that can deploy may have the nodes query a registry."""
        if self._sources.resolve_image == "never":
            return False
        if not self._sources.is_read_only or look_up(self._client, self._namespace):
            return True
        self.unresolved = {
            row.job_id for row in requests if self._sources.pull or row.max_age_s is not None
        }
        return False

    def own_logins(self) -> PrivateImages:
        """Return what `finish` needs to deploy the images that only this machine's `docker login` can pull."""
        pins = deployed_pins(self.state)
        images = ImageBuilder(self._client, self._namespace, pull=self._sources.pull, pins=pins)
        return PrivateImages(self._client, self.state, images)

    def is_stored(self, name: str, value: str | None) -> bool:
        """See `Scope.is_stored`."""
        return name in self._stored and value == self._stored[name]

    @property
    def image_volumes(self) -> dict[str, Sequence[str]]:
        """The VOLUME paths that `finish` has found, by task."""
        return {task: paths for task, paths in self._image_volumes.items() if paths is not None}

    def saved_project(self, stack: Stack) -> SavedProject:
        """Return what the conversion has read. stack: the result of `finish`."""
        storage = _storage_of(stack)
        project, earlier = self._recorded, self._sources.saved or SavedProject()
        project.identity = self.identity or earlier.identity
        project.trees = earlier.trees | {
            os.path.abspath(k): v for k, v in self._images.trees.items()
        }
        project.uploads = earlier.uploads | {
            os.path.abspath(k): v for k, v in self._images.uploads.items()
        }
        project.variables, project.fixed = dict(earlier.variables), dict(earlier.fixed)
        for checkout in storage.checkouts.values():
            project.variables |= dict.fromkeys(checkout.build_only, NOT_STORED)
            project.fixed |= {
                name: self._supplied.fallbacks.stored.get(name) for name in checkout.indirect
            }
        project.stored = set(self._supplied.fallbacks.stored)
        project.variables |= storage.shared_variables
        if home := self.inputs.environment.get("HOME"):
            project.variables["HOME"] = home
        return project

    def _image_requests(self, draft: Stack) -> Iterator[ImageRequest]:
        """Swarm does not repeat a job that has completed, so such a job gets no first pin, which would run it again."""
        completed = {
            (task.name, registry_tag(task))
            for job in self.state.specs
            if job.status == "dead"
            and not (job.stop or self.inputs.compose_semantics or self._sources.pull)
            for _, task in job_tasks(job)
            if pin_of(task) is None
        }
        max_ages_s = _storage_of(draft).pin_max_ages_s
        is_always_due = self._sources.resolve_image == "always"
        for job in draft.jobs:
            for _, task in job_tasks(job.job):
                if (tag := registry_tag(task)) and (task.name, tag) not in completed:
                    max_age_s = 0 if is_always_due else max_ages_s.get(task.name)
                    yield ImageRequest(job.id, task.name, tag, max_age_s)

    def _release(self, provide: Provide, job_ids: Collection[str]) -> Stack:
        return ValueHider(
            self._client,
            self._namespace,
            {job.id: job for job in self.state.specs},
            build=lambda values: self._with_variables(
                only(self._convert(provide, values)[0], job_ids)
            ),
            is_replaced=self._is_replaced,
            warn=self._warn,
            is_read_only=self._sources.is_read_only,
        ).stack()

    def _with_variables(self, stack: Stack) -> Stack:
        if not any(variable.imported for variable in stack.variables):
            return stack
        return with_release_variables(
            self._client, stack, lambda: SystemEntropy().token_bytes(6).hex(), self._warn
        )

    def _convert(
        self, provide: Provide, values: PrivateValues | None = None
    ) -> tuple[Stack, list[Finding]]:
        created: list[StackStorage] = []
        # With Swarm's semantics, a draft can be deployed as it is.
        is_discarded = self._images.dry_run and self.inputs.compose_semantics

        def new_storage(_project: str) -> StackStorage:
            created.append(dataclasses.replace(self._new_storage(), private_values=values))
            return created[0]

        try:
            inputs = dataclasses.replace(
                self._supplied,
                services=self.inputs.services,
                reported=[],
                provide_image=provide,
                formats_jobs=not (self._sources.is_read_only or is_discarded),
                storage=new_storage,
            )
            stack, report = convert("compose", inputs)
        except NomadError as error:
            text = f"Error{'' if provide else ' importing'}: {error.message}"
            if any(map(references_in, self._stored.values())):
                text += (
                    f"\nThis token cannot read the stack's stored variables. {PLAIN_VALUE_ADVICE}"
                )
            raise CliError(text) from error
        [storage] = created
        implied = {*storage.seeds, *storage.anonymous} - storage.deployed.volumes
        if (
            self._creates_volumes
            and implied
            and not self._sources.is_read_only
            and not may_mount(self._client, self._namespace, implied)
        ):
            self._warn(
                f"This token cannot mount the host volumes {', '.join(sorted(implied))}. "
                "It needs mount-readwrite in a host_volume rule."
            )
            self._creates_volumes = False
            return self._convert(provide, values)
        mark_recreated(stack, self.state, self._sources)
        return stack._replace(storage=storage), report

    def _new_storage(self) -> StackStorage:
        options, state = self._sources, self.state
        storage = StackStorage(
            state.deployed(),
            map_host_dirs=options.map_host_dirs,
            project=self.identity,
            pins=self._pins,
            can_build=options.saved is None and options.images is None,
            pending_items=options.pending_items,
        )
        if not self.inputs.compose_semantics:
            return storage
        if not state.can_record and (
            options.reseed or options.keep_volumes or options.copy_volumes
        ):
            raise CliError(f'Seeding needs access to the variable "{record_path(state.name)}".')
        running = (job for job in state.specs if job.status != "dead")
        tasks = frozenset(task.name for job in running for _, task in job_tasks(job))
        return dataclasses.replace(
            storage,
            is_live=True,
            reseed=frozenset(
                meaning for name in options.reseed for meaning in _interpretations(name)
            ),
            uploader=(options.saved or self._images) if state.can_record else None,
            keep=frozenset(
                meaning for name in options.keep_volumes for meaning in _interpretations(name)
            ),
            comparer=self._comparer if state.can_record and not options.saved else None,
            uninspected=self._uninspected,
            creates_volumes=self._creates_volumes,
            image_volumes=self._image_volumes.get,
            frozen_tasks=tasks - state.record.protected_tasks - self._replaced_tasks,
            docker_volumes=_OnDemand(lambda: self._moving_in.local_volumes),
            source_host=self._moving_in.source,
            copy_docker_volumes=options.copy_volumes,
            written_files=self._written_files,
            whole_gpu_tasks=gpus.whole_gpu_tasks(state),
        )

    @cached_property
    def _comparer(self) -> MountComparer:
        return MountComparer(self._client, self.state, self._images)

    @cached_property
    def _moving_in(self) -> MovingIn:
        return MovingIn(self._client, self._sources, self._project)

    @cached_property
    def _platform(self) -> str:
        return f"linux/{node_architecture(self._client)}"

    def _inspect_images(
        self, draft: Stack, inspected: Mapping[str, LocalImage], on_nodes: Mapping[str, list[str]]
    ) -> None:
        by_image: dict[str, list[str] | None] = {
            tag: image.volumes for tag, image in inspected.items() if image.architecture
        }
        by_image |= on_nodes
        errors: dict[str, str] = {}
        for _, task in (pair for job in draft.jobs for pair in job_tasks(job.job)):
            image = (task.config or {})["image"]
            if pin := self._pins.get(task.name):
                # This machine's image of that name may be another version.
                image = pin.reference
                if pin.volumes is not None:
                    by_image[image] = list(pin.volumes)
            if image not in by_image:
                try:
                    by_image[image] = self._declared_volumes(image)
                except CliError as error:
                    by_image[image] = self._earlier_volumes.get(image)
                    errors[image] = f"{image}: {error}"
            volumes = by_image[image]
            self._image_volumes[task.name] = volumes
            if volumes is None:
                self._note_uninspected(task.name, image, errors[image])
            if volumes is not None:
                self._recorded.image_volumes[image] = volumes
                if pin:
                    self._pins[task.name] = pin.with_volumes(volumes)

    @cached_property
    def _earlier_volumes(self) -> dict[str, list[str]]:
        """The VOLUME paths that earlier deployments found in the images that still run."""
        running = set(self._running_images.values())
        running |= self._uploaded & set(running_uploads(self._client, self.state).values())
        projects = read_projects(self._client, self.state) if self.state.can_record else []
        return {
            image: paths
            for project in projects
            for image, paths in project.image_volumes.items()
            if image in running
        }

    @cached_property
    def _running_images(self) -> dict[str, str]:
        return {
            task.name: pin.reference
            if (pin := pin_of(task))
            else str((task.config or {}).get("image"))
            for job in self.state.specs
            for _, task in job_tasks(job)
        }

    def _note_uninspected(self, task: str, image: str, problem: str) -> None:
        state = self.state
        if task in state.record.protected_tasks and self._running_images.get(task) == image:
            mounts = state.deployed().mounts[task].items()
            self._image_volumes[task] = [
                path for path, mount in mounts if base_name(mount.source) in state.record.anonymous
            ]
        elif not may_run_docker(self._client):
            self._warn(f"No node has Docker, so VOLUME paths were not checked for {problem}")
        elif self._sources.is_read_only:
            self.uninspected_tasks.add(task)
        else:
            self._uninspected[task] = problem

    def _declared_volumes(self, image: str) -> list[str]:
        if self._sources.is_read_only:
            raise CliError("a read-only plan pulls nothing")
        if (saved := self._sources.saved) is None:
            docker = builder(self._sources.build_host)
            return local_docker.image_volumes(image, self._platform, self._client.listener, docker)
        if image not in saved.image_volumes:
            raise CliError("no registry describes it")
        return saved.image_volumes[image]

    def _is_replaced(self, job: JobText) -> bool:
        # Applying the stack plans the job again, and reports any error.
        with contextlib.suppress(ApiError):
            path, body = f"/v1/job/{escaped(job.id)}/plan", {"Job": job.job, "Diff": True}
            return replaces_allocations(self._client.put(path, body, {"namespace": job.namespace}))
        return True

    def _check_requests(self, stack: Stack) -> None:
        storage, options = _storage_of(stack), self._sources
        if options.saved:
            # Seeding reads this machine's files.
            needed = {name.partition("[")[0] for group in stack.volumes for name in group.names}
            local = {name for name, seed in storage.seeds.items() if not seed.written}
            if seeded := ", ".join(sorted(needed & local)):
                raise CliError(
                    f"No changes were made: {seeded} starts from local files. {NEEDS_CHECKOUT}"
                )
        for name in options.reseed:
            if not _interpretations(name) & storage.replaced:
                raise CliError(
                    f'No changes were made: -reseed "{name}" is neither a mounted directory nor one of '
                    f"the stack's volumes ({', '.join(sorted(storage.chosen)) or 'none'})."
                )
        for name in options.keep_volumes:
            if _interpretations(name) & storage.reseed:
                raise CliError(
                    f'No changes were made: "{name}" is in both -keep-volume and -reseed.'
                )
            if not _interpretations(name) & storage.kept_paths:
                raise CliError(
                    f'No changes were made: -keep-volume "{name}" is not a mounted directory or file that has a volume.'
                )
        copies_local = options.copy_volumes and storage.source_host is None
        if copies_local and not any(seed.docker_volumes for seed in storage.seeds.values()):
            self._warn("No Docker volume is left to copy. To copy one again, add -reseed VOLUME.")

    def _warn_about(self, stack: Stack) -> None:
        storage = _storage_of(stack)
        tasks = {task for job in stack.jobs for task in task_names(job.job)}
        for path, file in storage.unmovable.items():
            words = ["-name", stack.name, f"{file.task}:{file.path}", path]
            copy = format_command(self._client.settings, "cp", words, namespace=self._namespace)
            flags = shlex.join(["-reseed", path, "-allow-data-loss"])
            self._warn(
                f'{file.path} of service "{file.task}" cannot move to a volume, because it exceeds 2 MiB '
                "or its node is unreachable. A reschedule would discard its unsaved writes. "
                f"To keep them, pause writes, run `{copy}`, and add `{flags}` to your next `up`."
            )
        for task, path in storage.unprotected:
            if task in tasks:
                self._warn(
                    f'Service "{task}" has no volume at {path}, so it loses the data there when it is '
                    "replaced or moved. Copy the data into a project directory, and mount that."
                )
        if names := [name for names in storage.uncopied.values() for name in names]:
            self._warn(
                f'The Compose project "{self._project}" has Docker volumes on this machine: '
                f"{', '.join(name[:12] if len(name) == 64 else name for name in names)}. The stack "
                "starts without their data. To copy it in, run `docker compose stop`, then "
                "`nomadpy up -copy-volumes` with the same options."
            )
        if storage.source_host or not is_preview(stack.name):
            for warning in self._moving_in.warnings(self.state, storage):
                self._warn(warning)

    def _warn(self, message: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            self._client.warn(one_line(message))


class _OnDemand(Mapping[str, list[str]]):
    """Spares a project without volumes the Docker commands that list them."""

    def __init__(self, read: Callable[[], Mapping[str, list[str]]]) -> None:
        self._read = read

    def __getitem__(self, key: str) -> list[str]:
        return self._read()[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._read())

    def __len__(self) -> int:
        return len(self._read())


def _interpretations(name: str) -> set[str]:
    """An argument of -reseed is a path or a volume name."""
    return {os.path.abspath(os.path.expanduser(name)), base_name(name)}


def _storage_of(stack: Stack) -> StackStorage:
    assert stack.storage is not None
    return stack.storage
