"""Run the user's `docker` command, against their own daemon or another machine's."""

import contextlib
import functools
import os
import re
import subprocess
from datetime import datetime
from typing import IO, Any

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.local.parallel import Cancellation
from nomadpy.models.registries import parse_image
from nomadpy.runtime.printable import one_line

BUILD_HOST_VARIABLE = "NOMADPY_BUILD_HOST"
QUERY_TIMEOUT_S = 60
_DESTINATION = re.compile(r"(\w[\w.-]*@)?(\w[\w.-]*|\[[\da-fA-F:.]+\])(:\d{1,5})?", re.ASCII)
_MISSING = re.compile(
    r"no such image|image not known|does not (provide|match) the specified platform", re.IGNORECASE
)


class _RootFS(msgspec.Struct, frozen=True, rename="pascal"):
    layers: list[str] | None = None


class LocalImage(msgspec.Struct, frozen=True, rename="pascal"):
    """Part of `docker image inspect`. selector: the flags that select it within a multi-platform image."""

    id: str
    os: str = ""
    architecture: str = ""
    variant: str = ""
    created: str = ""
    size: int = 0
    repo_tags: list[str] | None = None
    repo_digests: list[str] | None = None
    config: dict[str, Any] | None = None
    root_fs: _RootFS = msgspec.field(default=_RootFS(), name="RootFS")
    selector: tuple[str, ...] = ()

    @property
    def layers(self) -> list[str]:
        """The digests of the uncompressed layers."""
        return self.root_fs.layers or []

    @property
    def volumes(self) -> list[str]:
        """The paths of its VOLUME instructions."""
        return sorted((self.config or {}).get("Volumes") or ())

    @property
    def created_s(self) -> int:
        """When it was built, in Unix seconds, or 0 if that is unknown or implausible."""
        try:
            created = datetime.fromisoformat(self.created)
        except ValueError:
            return 0
        return int(created.timestamp()) if 1970 < created.year < 3000 else 0

    def digests_in(self, tag: str) -> list[str]:
        """Return its digests in a tag's repository."""
        names = map(parse_image, self.repo_digests or ())
        return [name.version for name in names if name[:2] == parse_image(tag)[:2]]

    @property
    def in_containerd(self) -> bool:
        """In the containerd image store, the ID is the digest of a manifest, and every name lists it."""
        return any(name.endswith(f"@{self.id}") for name in self.repo_digests or ())


class Docker:
    """Methods raise CliError."""

    def __init__(self, build_host: str = "") -> None:
        """build_host: an SSH destination. Without it, Docker's own settings choose the daemon."""
        destination = build_host.removeprefix("ssh://")
        if destination and not _DESTINATION.fullmatch(destination):
            raise CliError(
                f"Invalid build host {build_host[:100]!r}. Use USER@HOST, USER@HOST:PORT, or a name from ~/.ssh/config."
            )
        self.ssh_url = destination and f"ssh://{destination}"
        self.cancellation = Cancellation()
        """Stops the commands that have no timeout. The others are short, and some of them clean up."""
        # An attestation has a timestamp, which would give an unchanged image a new ID.
        self.environment = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1", **os.environ}
        if self.ssh_url:
            self.environment["DOCKER_HOST"] = self.ssh_url
            for name in ("DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "BUILDX_BUILDER"):
                self.environment.pop(name, None)

    def run(
        self,
        *arguments: str,
        stdout: IO[bytes] | int = subprocess.PIPE,
        timeout_s: float | None = QUERY_TIMEOUT_S,
    ) -> str:
        """Return the output of a command."""
        try:
            with subprocess.Popen(
                ["docker", *arguments],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=subprocess.PIPE,
                errors="replace",
            ) as process:
                is_long = timeout_s is None
                try:
                    with (
                        self.cancellation.tracking(process) if is_long else contextlib.nullcontext()
                    ):
                        output, errors = process.communicate(timeout=timeout_s)
                finally:
                    process.kill()
        except OSError as error:
            raise CliError(f"Cannot run docker: {error}. Install the Docker CLI.") from error
        except subprocess.TimeoutExpired as error:
            raise DockerTimeoutError(f"Cannot run docker: {error}") from error
        if process.returncode:
            raise CliError(f"docker {arguments[0]} failed: {one_line(errors.strip())}")
        return output or ""

    def image(self, name: str, architecture: str = "") -> LocalImage | None:
        """Return an image, or None if it is missing. architecture: preferred if the image has several."""
        image = self._inspect(name)
        if image and image.in_containerd and architecture not in ("", image.architecture):
            selector = f"--platform=linux/{architecture}"
            try:
                variant = self._inspect(name, selector)
            except CliError:
                return image  # The flag needs Docker 28.1.
            if variant and variant.layers:
                return msgspec.structs.replace(variant, id=image.id, selector=(selector,))
        return image

    @functools.cached_property
    def architecture(self) -> str:
        """The daemon's CPU architecture."""
        return self.run("version", "--format={{.Server.Arch}}").strip()

    def _inspect(self, name: str, *flags: str) -> LocalImage | None:
        try:
            text = self.run("image", "inspect", *flags, "--", name)
            return msgspec.json.decode(text, type=tuple[LocalImage])[0]
        except msgspec.DecodeError as error:
            raise CliError(f"Cannot read Docker's description of {name}: {error}") from error
        except CliError as error:
            if _MISSING.search(str(error)):
                return None
            raise


class DockerTimeoutError(CliError):
    """The daemon runs, but did not respond."""


def builder(build_host: str = "") -> Docker:
    """Return the Docker that builds images. Raises CliError."""
    return Docker(build_host or os.environ.get(BUILD_HOST_VARIABLE, ""))
