"""Build images with the local Docker, and upload those that no registry has."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterable

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.images import push
from nomadpy.importers.target import ImageSource
from nomadpy.runtime.printable import one_line

_INSPECT_TIMEOUT_S = 60


class LocalImages:
    """The images of one deployment. Each is built and uploaded once."""

    def __init__(self, call: Call, namespace: str) -> None:
        self._call = call
        self._namespace = namespace
        self._provided: dict[tuple[object, ...], str] = {}
        self._built: dict[str, str] = {}

    def build_all(self, sources: Iterable[ImageSource]) -> None:
        """Call this first, because a service may use the tag that a later one builds. Raises CliError."""
        for source in sources:
            if source.build:
                self.provide(source)

    def provide(self, source: ImageSource) -> str:
        """Return what a task's `image` is set to. Raises CliError."""
        key = source.tag, source.build, source.dockerfile
        if key not in self._provided:
            self._provided[key] = self._provide(source)
        return self._provided[key]

    def _provide(self, source: ImageSource) -> str:
        if source.build:
            self._build(source)
        elif source.tag in self._built:
            return self._built[source.tag]
        elif not source.local_only and not _is_only_local(source.tag):
            return source.tag
        name = source.name if source.build else source.tag.rpartition("/")[2].partition(":")[0]
        pushed = push(self._call, source.tag, name, namespace=self._namespace)
        say(one_line(f"Uploaded {source.tag}: {pushed.summary}"))
        if pushed.warning:
            warn(pushed.warning)
        self._built[source.tag] = pushed.reference
        return pushed.reference

    def _build(self, source: ImageSource) -> None:
        if shutil.which("docker") is None:
            raise CliError(f"Cannot build {source.name}: the docker command is not on PATH.")
        say(one_line(f"Building {source.tag}"))
        sys.stdout.flush()
        done = subprocess.run(
            ["docker", "build", f"--tag={source.tag}", *source.build],
            input=source.dockerfile.encode(),
            check=False,
        )
        if done.returncode:
            raise CliError(f"The build of {source.name} failed, so no jobs were changed.")


def _is_only_local(tag: str) -> bool:
    """Whether the local Docker has the image, and has neither pulled it from a registry nor pushed it to one."""
    words = ["docker", "image", "inspect", "--format={{len .RepoDigests}}", "--", tag]
    try:
        done = subprocess.run(words, capture_output=True, timeout=_INSPECT_TIMEOUT_S, check=False)
    except FileNotFoundError:
        return False
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CliError(f"Cannot look for {tag} in the local Docker: {error}") from error
    return done.stdout.strip() == b"0"
