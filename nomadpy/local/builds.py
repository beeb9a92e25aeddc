"""Build images for the cluster's nodes, and upload those that the nodes cannot pull."""

import contextlib
import copy
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.progress import Meter, meter_of
from nomadpy.api_client.settings import format_command
from nomadpy.importers.target import ImageSource
from nomadpy.local.build_order import exclusive_tags, predecessors
from nomadpy.local.docker_cli import (
    BUILD_HOST_VARIABLE,
    Docker,
    DockerTimeoutError,
    LocalImage,
    builder,
)
from nomadpy.local.images import (
    BlobClaims,
    look_up,
    node_architectures,
    nodes_can_pull,
    push_local,
    running_architecture,
    valid_name,
)
from nomadpy.local.parallel import Cancellation, Step, run_steps
from nomadpy.models.image_pins import ImagePin
from nomadpy.models.images import PREFIX, ImageTarget, runs_on
from nomadpy.models.registries import parse_image
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import each_line, one_line
lazy from nomadpy.local import image_origins

PARALLEL_LIMIT_VARIABLE = "COMPOSE_PARALLEL_LIMIT"
DEFAULT_PARALLEL_LIMIT = 4
_PRIVATE_REPOSITORY = "localhost/nomadpy-build"
"""Each build also gets a unique tag here, because another user of the Docker daemon may move the service's tag at any time."""
_COLOR = re.compile(r"\x1b\[[0-9;]*m")
_ELSEWHERE = f"To build on another machine over SSH, set {BUILD_HOST_VARIABLE}=USER@HOST."


class ImageBuilder:
    """The images of one deployment. Each is built and uploaded once. Methods raise CliError."""

    def __init__(
        self,
        client: Client,
        namespace: str,
        *,
        attached: bool = False,
        build_host: str = "",
        pulled: Collection[str] = (),
        before_upload: Callable[[], object] = lambda: None,
        pull: bool = False,
        pins: Mapping[str, ImagePin] | None = None,
        uploads: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        """attached: Docker inherits stdout and stderr, unless the listener is a `Meter`. Otherwise, only a failed build's error has its output.

        Builds that overlap report their output line by line instead of inheriting it.

        build_host: see `Docker`. pulled: images that the nodes are known to pull successfully. pull: update the private
        images that only the user can pull. pins: the deployed pins by tag, if the caller pins registry images. `provide` then
        leaves private images to the caller. uploads: returns the tag of each upload that runs, or "" if that is unknown.
        """
        self._client, self._namespace, self._attached = client, namespace, attached
        self._docker, self._pulled, self._before_upload = builder(build_host), pulled, before_upload
        self._provided: dict[tuple[object, ...], str] = {}
        self._builds: dict[tuple[object, ...], LocalImage] = {}
        self._private_tags: list[str] = []
        self._uploaded: dict[str, str] = {}
        self._claims, self._upload_lock = BlobClaims(), threading.Lock()
        self._is_concurrent, self._pull = False, pull
        self._pins, self._uploads = pins, uploads
        self._docker_errors: dict[str, str] = {}
        self._found_locally: set[str] = set()
        self.architectures: dict[str, list[str]] = {}
        """By tag, the CPUs of the nodes that may run an image, or none to allow any. The default is the default node pool's."""
        self.inspected: dict[str, LocalImage] = {}
        """By tag, the images that were found or built."""

    def pool_architectures(self, pool: str = "") -> list[str]:
        """Return the CPUs in a node pool, most common first, or none if they are unknown."""
        return self._target.architectures.get(pool, [])

    def build_all(self, sources: Iterable[ImageSource]) -> None:
        """Call this first, because a service may use the tag that a later one builds."""
        if not (pending := self._pending(source for source in sources if source.build)):
            return
        tags = {built.tag for source in pending for built in (source, *source.bases)}
        with exclusive_tags(tags, self._client.report), self._removing_private_tags():
            self._build_all(pending)

    @contextlib.contextmanager
    def _removing_private_tags(self) -> Iterator[None]:
        try:
            yield
        finally:
            if self._private_tags:
                with contextlib.suppress(CliError):  # A failed build has created no tag.
                    self._docker.run("image", "rm", "--no-prune", "--", *self._private_tags)
                self._private_tags.clear()

    def _build_all(self, pending: Sequence[ImageSource]) -> None:
        if len({(source.build, source.dockerfile) for source in pending}) < 2 or _limit() == 1:
            for source in pending:
                self._provided[_key(source)] = self._provide(source)
            return
        # A base that is also a service is built and uploaded in one step.
        builds: dict[tuple[object, ...], tuple[ImageSource, str]] = {}
        services = [(source, self._platform(source)) for source in pending]
        for source, platform in services:
            for base in source.bases:
                chosen = _own_platform(base) or platform
                builds.setdefault((_key(base), chosen), (base, chosen))
            builds[_key(source), platform] = source, platform

        def build(source: ImageSource, platform: str, worker: ImageBuilder) -> None:
            image = worker._built(source, platform)
            if (source, platform) in services:
                reference = worker._upload(source, source.name, worker._docker, image)
                self._provided[_key(source)] = reference

        self._run_concurrently(
            [partial(build, *pair) for pair in builds.values()],
            predecessors([source for source, _ in builds.values()]),
        )

    def provide_all(self, sources: Sequence[ImageSource]) -> None:
        """Build and upload everything that `provide` will need, several images at a time."""
        self.build_all(sources)
        pending = [source for source in self._pending(sources) if source.tag not in self._uploaded]
        if len(pending) > 1 and _limit() > 1:
            steps = [partial(ImageBuilder.provide, source=source) for source in pending]
            self._run_concurrently(steps, [()] * len(steps))
        for source in sources:
            self.provide(source)

    def provide(self, source: ImageSource) -> str:
        """Return what a task's `image` is set to."""
        self.build_all([source])
        if (key := _key(source)) not in self._provided:
            self._provided[key] = self._provide(source)
        return self._provided[key]

    def needs_own_login(self, tag: str) -> bool:
        """Whether only the user can pull an image."""
        return image_origins.needs_own_login(tag, self._target.registries, self._pulled)

    def pull_private(self, tag: str, *, may_be_stale: bool = False) -> LocalImage | None:
        """Pull a tag with the user's login. If that fails and they have no copy, warn and return None.

        may_be_stale: return their copy, with a warning, instead of failing.
        """
        try:
            return self._pull_image(tag, tag)
        except CliError as error:
            if (present := self._usable_copy(tag)) is None:
                # The nodes may have credentials of their own.
                lines = [f"{tag} needs a login, and {error}", self._login_advice(tag)]
                self._client.warn(each_line(lines))
                return None
            if not may_be_stale:
                raise
            self._client.warn(one_line(f"Your copy of {tag} may be out of date: {error}"))
            return present

    def pull_pinned(self, pin: ImagePin) -> LocalImage:
        """Return exactly the pinned image, from the user's Docker or its registry."""
        present = self._usable_copy(pin.tag)
        if present and pin.digest in present.digests_in(pin.tag):
            return present
        return self._pull_image(pin.tag, pin.origin)

    def upload_private(self, tag: str, image: LocalImage) -> str:
        """Upload an image that only the user can pull, and return its reference."""
        self._client.warn(
            one_line(f"{tag} is private, so your copy is uploaded. {self._login_advice(tag)}")
        )
        source = ImageSource(_name_of(tag), tag)
        return self._upload(source, source.name, self._docker_of(tag), image)

    def _pending(self, sources: Iterable[ImageSource]) -> list[ImageSource]:
        distinct: dict[tuple[object, ...], ImageSource] = {}
        for source in sources:
            distinct.setdefault(_key(source), source)
        return [source for key, source in distinct.items() if key not in self._provided]

    def _run_concurrently(
        self, steps: Sequence[Callable[[ImageBuilder], object]], after: Sequence[Collection[int]]
    ) -> None:
        """Give each step a copy of this builder that has its own connection, and shares the results."""
        docker, target = copy.copy(self._docker), self._target
        docker.cancellation = Cancellation()
        is_attached = self._attached and not isinstance(self._client.listener, Meter)

        def run(step: Callable[[ImageBuilder], object], client: Client) -> None:
            worker = copy.copy(self)
            worker._client, worker._docker, worker._target = client, docker, target
            worker._attached, worker._is_concurrent = is_attached, True
            step(worker)

        planned = [
            Step(partial(run, step), waits) for step, waits in zip(steps, after, strict=True)
        ]
        run_steps(self._client, planned, _limit(), docker.cancellation)

    @cached_property
    def _target(self) -> ImageTarget:
        return look_up(self._client, self._namespace) or ImageTarget(
            architectures=node_architectures(self._client)
        )

    def _provide(self, source: ImageSource) -> str:
        if source.build:
            platform = self._platform(source)
            for base in source.bases:
                self._built(base, _own_platform(base) or platform)
            return self._upload(source, source.name, self._docker, self._built(source, platform))
        if source.tag in self._uploaded or source.tag.startswith(PREFIX):
            return self._uploaded.get(source.tag, source.tag)
        return self._existing(source)

    def _existing(self, source: ImageSource) -> str:
        tag = source.tag
        name = _name_of(tag)
        docker, image = self._find(source, self._architecture(source, name))
        if image and (source.local_only or self._is_own_build(source, docker, image)):
            return self._upload(source, name, docker, image)
        if image is None and not self._pull and (upload := self._deployed_upload(tag)):
            return upload
        if self._pins is not None or source.has_login or not self.needs_own_login(tag):
            return tag
        if image is None or self._pull or not self._can_run(source, image):
            image = self.pull_private(tag)
        return self.upload_private(tag, image) if image else tag

    def _deployed_upload(self, tag: str) -> str:
        """Return the upload that runs under a tag that this machine cannot supply, or "". A registry's image may be unrelated."""
        prefix = f"{PREFIX}{valid_name(_name_of(tag))}@"
        uploads = {
            upload: of for upload, of in self._uploads().items() if upload.startswith(prefix)
        }
        problem = self._docker_errors.get(tag)
        for upload in (upload for upload, of in uploads.items() if of == tag):
            if self._pins is not None and self.needs_own_login(tag):
                return ""  # The caller pins it.
            cause = "Docker is unavailable" if problem else "Docker does not have that image"
            self._client.warn(
                one_line(
                    f"Keeping the deployed upload of {tag}, because {cause}. To use the registry's image, add -pull."
                )
            )
            return upload
        if uploads and problem:
            raise CliError(
                each_line(
                    [
                        f"No jobs were changed: the stack runs an uploaded image, and Docker cannot be checked for {tag}: {problem}",
                        "Start Docker, or to use the registry's image, add -pull.",
                    ]
                )
            )
        return ""

    def _is_own_build(self, source: ImageSource, docker: Docker, image: LocalImage) -> bool:
        """Whether the user's image of a tag is deployed instead of the registry's."""
        tag = source.tag
        pin = (self._pins or {}).get(tag)
        if pin and self._pull:
            return False
        was_pulled = pin is not None or tag in self._pulled
        is_only_local = image_origins.is_only_local(
            docker, tag, image, was_pulled=was_pulled, if_unknown=self._can_run(source, image)
        )
        if not is_only_local:
            return False
        if pin and image.created_s < pin.created:
            self._client.warn(
                one_line(
                    f"Your copy of {tag} is older than the deployed image, so it is not used. "
                    "To deploy it, set `pull_policy: never`."
                )
            )
            return False
        name = parse_image(tag)
        # In this store, an expired login or a deleted digest makes a pulled image look like a build.
        if image.in_containerd:
            wanted = tag if self._pull else f"{name.registry}/{name.repository}@{image.id}"
            has_login = name.registry in self._target.registries
            if has_login and nodes_can_pull(self._client, self._namespace, wanted):
                return False
            if self._pull and image_origins.is_published(tag):
                return False
        if self._pull or pin or (image.in_containerd and image_origins.expects_access(name)):
            self._client.warn(
                one_line(
                    f"Your copy of {tag} was not found in a registry, so it is deployed as it is, unpinned."
                )
            )
        return True

    def _pull_image(self, tag: str, reference: str) -> LocalImage:
        source = ImageSource(_name_of(tag), tag)
        foreign = None if self._usable_copy(tag) else self.inspected.get(tag)
        self._client.report(one_line(f"Pulling {reference}"), "image", tag)
        architecture = self._architecture(source, source.name)
        image = image_origins.pull(self._docker_of(tag), reference, architecture, foreign)
        if image is None:
            raise CliError(one_line(f"Docker does not have {reference} after pulling it"))
        return image

    def _usable_copy(self, tag: str) -> LocalImage | None:
        image = self.inspected.get(tag)
        return image if image and self._can_run(ImageSource(_name_of(tag), tag), image) else None

    def _docker_of(self, tag: str) -> Docker:
        """Return the Docker in which `_find` found a tag, or else the one that builds."""
        return self._local_docker() if tag in self._found_locally else self._docker

    def _local_docker(self) -> Docker:
        local = Docker()
        local.cancellation = self._docker.cancellation
        return local

    def _login_advice(self, tag: str) -> str:
        words = ["-username", "USER", parse_image(tag).registry]
        hint = format_command(
            self._client.settings, "registry login", words, namespace=self._namespace
        )
        return f"To let the nodes pull it themselves, run: {hint}"

    def _find(self, source: ImageSource, architecture: str) -> tuple[Docker, LocalImage | None]:
        """Look on the build host, then on this machine. Images from registries need no Docker."""
        problem = "Docker has no such image"
        local = self._local_docker()
        for docker in [self._docker, local] if self._docker.ssh_url else [self._docker]:
            try:
                if image := docker.image(source.tag, architecture):
                    self.inspected[source.tag] = image
                    if docker is local:
                        self._found_locally.add(source.tag)
                    return docker, image
            except CliError as error:
                if docker.ssh_url or isinstance(error, DockerTimeoutError):
                    raise
                problem = self._docker_errors[source.tag] = str(error)
        if source.local_only:
            raise CliError(f"Cannot save image {source.tag!r}: {problem}")
        return self._docker, None

    def _allowed(self, source: ImageSource) -> list[str]:
        return self.architectures.get(source.tag, self.pool_architectures())

    def _can_run(self, source: ImageSource, image: LocalImage) -> bool:
        allowed, usable = self._allowed(source), runs_on(image.architecture)
        return not (allowed and usable) or not set(allowed).isdisjoint(usable)

    def _architecture(self, source: ImageSource, name: str) -> str:
        """Among mixed nodes, an image keeps its architecture, because its service may have a volume on one of them."""
        allowed = self._allowed(source)
        if (
            len(allowed) > 1
            and (current := running_architecture(self._client, self._namespace, valid_name(name)))
            in allowed
        ):
            return current
        return allowed[0] if allowed else ""

    def _platform(self, source: ImageSource) -> str:
        if chosen := _own_platform(source) or os.environ.get("DOCKER_DEFAULT_PLATFORM"):
            return chosen
        architecture = self._architecture(source, source.name)
        return architecture and f"linux/{architecture}"

    def _upload(self, source: ImageSource, name: str, docker: Docker, image: LocalImage) -> str:
        if not self._can_run(source, image):
            allowed = self._allowed(source)
            advice = (
                "Check `platform`, DOCKER_DEFAULT_PLATFORM and the base image."
                if source.build
                else f"Build or pull it with --platform=linux/{allowed[0]}."
            )
            raise CliError(
                one_line(
                    f"No jobs were changed: {source.tag} is for {image.architecture}, but its nodes are {' or '.join(allowed)}. {advice}"
                )
            )
        with self._upload_lock:
            if not self._uploaded:
                self._before_upload()
        pushed = push_local(
            self._client, docker, image, name, namespace=self._namespace, claims=self._claims
        )
        self._client.report(
            one_line(f"Uploaded {source.tag}: {pushed.summary}"), "image", source.tag
        )
        with self._upload_lock:
            if pushed.warning and not self._uploaded:
                self._client.warn(pushed.warning)
            self._uploaded[source.tag], self.inspected[source.tag] = pushed.reference, image
        return pushed.reference

    def _built(self, source: ImageSource, platform: str) -> LocalImage:
        """Build an image, unless another service has the same build."""
        key = source.build, source.dockerfile, source.secrets, platform
        if (image := self._builds.get(key)) is None:
            private_tag = f"{_PRIVATE_REPOSITORY}:{SystemEntropy().uuid()}"
            self._private_tags.append(private_tag)
            self._build(source, platform, private_tag)
            if (image := self._docker.image(private_tag)) is None:
                raise CliError(
                    f"Docker does not have {source.tag} after building it. Use a builder that loads its images."
                )
            self._builds[key] = image
        elif {source.tag, f"{source.tag}:latest"}.isdisjoint(image.repo_tags or ()):
            self._docker.run("tag", "--", image.id, source.tag)
        return image

    def _build(self, source: ImageSource, platform: str, private_tag: str) -> None:
        if shutil.which("docker") is None:
            raise CliError(f"Cannot build {source.name}: the docker command is not on PATH.")
        self._client.report(one_line(f"Building {source.tag}"), "image", source.tag)
        meter, tail = meter_of(self._client.listener), deque[str](maxlen=20)
        is_attached = self._attached and not (
            self._is_concurrent or isinstance(self._client.listener, Meter)
        )
        meter.advance(valid_name(source.name), "building")
        flags = [f"--tag={source.tag}", f"--tag={private_tag}"]
        if platform and not _own_platform(source):
            flags.append(f"--platform={platform}")
        with tempfile.TemporaryFile() as dockerfile:
            dockerfile.write(source.dockerfile.encode())
            dockerfile.seek(0)
            with (
                subprocess.Popen(
                    ["docker", "build", *flags, *source.build],
                    env=self._docker.environment | dict(source.secrets),
                    stdin=dockerfile,
                    stdout=None if is_attached else subprocess.PIPE,
                    stderr=None if is_attached else subprocess.STDOUT,
                    errors="replace",
                ) as build,
                self._docker.cancellation.tracking(build),
            ):
                for output in build.stdout or ():
                    if line := _COLOR.sub("", output).rstrip():
                        tail.append(line)
                        meter.advance(valid_name(source.name), f"building: {line.strip()}")
                        if self._attached and self._is_concurrent:
                            text = each_line([f"[{source.name}] {line}"])
                            self._client.report(text, "image", source.tag)
        if build.returncode:
            head = f"The build of {source.name} failed, so no jobs were changed."
            raise CliError(each_line([head, *tail, *self._build_advice(platform)]))

    def _build_advice(self, platform: str) -> list[str]:
        try:
            native = self._docker.architecture
        except CliError:
            if url := self._docker.ssh_url:
                return [f"Check that this works: ssh {url} docker version"]
            return [f"The Docker daemon is unreachable. {_ELSEWHERE}"]
        if platform and native not in platform.split("/"):
            return [f"Building for {platform} on {native} needs emulation. {_ELSEWHERE}"]
        return []


def _key(source: ImageSource) -> tuple[object, ...]:
    return source.tag, source.build, source.dockerfile


def _name_of(tag: str) -> str:
    return parse_image(tag).repository.rpartition("/")[2]


def _limit() -> int:
    """Return how many images are processed at a time. As in Compose, -1 removes the limit."""
    text = os.environ.get(PARALLEL_LIMIT_VARIABLE) or str(DEFAULT_PARALLEL_LIMIT)
    if not re.fullmatch(r"-1|[1-9][0-9]{0,8}", text):
        raise CliError(
            f"Invalid {PARALLEL_LIMIT_VARIABLE} {text[:100]!r}. Use a positive number, or -1 for no limit."
        )
    return sys.maxsize if text == "-1" else int(text)


def _own_platform(source: ImageSource) -> str:
    return next(
        (word.partition("=")[2] for word in source.build if word.startswith("--platform=")), ""
    )
