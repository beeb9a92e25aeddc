"""Build images with the local Docker, and upload those that no registry has."""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from collections import deque
from collections.abc import Iterable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.progress import Meter, meter_of
from nomadpy.importers.target import ImageSource
from nomadpy.local.images import push_image, valid_name
from nomadpy.runtime.printable import each_line, one_line

_INSPECT_TIMEOUT_S = 60
_COLOR = re.compile(r"\x1b\[[0-9;]*m")


class ImageBuilder:
    """The images of one deployment. Each is built and uploaded once."""

    def __init__(self, client: Client, namespace: str, *, attached: bool = False) -> None:
        """attached: Docker inherits stdout and stderr, unless the listener is a `Meter`. Otherwise, only a failed build's error has its output."""
        self._client, self._namespace, self._attached = client, namespace, attached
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
        pushed = push_image(self._client, source.tag, name, namespace=self._namespace)
        self._client.report(
            one_line(f"Uploaded {source.tag}: {pushed.summary}"), "image", source.tag
        )
        if pushed.warning:
            self._client.warn(pushed.warning)
        self._built[source.tag] = pushed.reference
        return pushed.reference

    def _build(self, source: ImageSource) -> None:
        if shutil.which("docker") is None:
            raise CliError(f"Cannot build {source.name}: the docker command is not on PATH.")
        self._client.report(one_line(f"Building {source.tag}"), "image", source.tag)
        meter, tail = meter_of(self._client.listener), deque[str](maxlen=20)
        is_attached = self._attached and not isinstance(self._client.listener, Meter)
        meter.advance(valid_name(source.name), "building")
        with tempfile.TemporaryFile() as dockerfile:
            dockerfile.write(source.dockerfile.encode())
            dockerfile.seek(0)
            with subprocess.Popen(
                ["docker", "build", f"--tag={source.tag}", *source.build],
                stdin=dockerfile,
                stdout=None if is_attached else subprocess.PIPE,
                stderr=None if is_attached else subprocess.STDOUT,
                errors="replace",
            ) as build:
                for output in build.stdout or ():
                    if line := _COLOR.sub("", output).rstrip():
                        tail.append(line)
                        meter.advance(valid_name(source.name), f"building: {line.strip()}")
        if build.returncode:
            head = f"The build of {source.name} failed, so no jobs were changed."
            raise CliError(each_line([head, *tail]))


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
