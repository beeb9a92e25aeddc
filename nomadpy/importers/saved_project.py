"""What a conversion read from a checkout, so that it can be repeated without one. Pure.

Env files are left out. The running release has the values that its services use, and the others must stay on the user's machine.
"""

import dataclasses
import errno
import os
from typing import Annotated

import msgspec

from nomadpy.importers.inputs import MAX_FILE_BYTES, Inputs, Sandbox
from nomadpy.importers.service_inputs import ProjectIdentity
from nomadpy.importers.stack_storage import Tree
from nomadpy.importers.target import ImageSource
from nomadpy.runtime.errors import InvalidRequestError

NEEDS_CHECKOUT = "Run `nomadpy up` in the project's directory."


class SavedProject(msgspec.Struct, omit_defaults=True):
    """Stored as MessagePack. Paths are absolute, and are only keys: anyone who can deploy can write this."""

    paths: list[str] = []
    contents: dict[str, bytes] = {}
    sizes: dict[str, tuple[Annotated[int, msgspec.Meta(ge=0, le=MAX_FILE_BYTES + 1)], bool]] = {}
    """Each file's size, and whether it is binary."""
    listings: dict[str, list[str] | None] = {}
    trees: dict[str, Tree] = {}
    uploads: dict[str, str] = {}
    images: dict[str, dict[str, str]] = {}
    """The uploaded images, by name and tag."""
    image_volumes: dict[str, list[str]] = {}
    variables: dict[str, str] = {}
    """The values that no service's inputs include."""
    fixed: dict[str, str | None] = {}
    """The variables that builds and env files refer to, each with the value that the cluster stored at the time."""
    stored: set[str] = set()
    """The names of the variables that the cluster stored at the time."""
    counts: dict[str, int] = {}
    map_host_dirs: bool = False
    identity: ProjectIdentity = ProjectIdentity()
    job_digests: set[str] = set()
    """The job specifications that were deployed from it."""
    sandbox: Sandbox | None = None

    def __repr__(self) -> str:
        """Omit the secrets."""
        return f"SavedProject({self.paths!r})"

    def recording(self, inputs: Inputs) -> Inputs:
        """Return inputs that add what they read to this project."""

        def load(path: str) -> bytes:
            data = inputs.load(path)
            self.sizes[os.path.abspath(path)] = len(data), b"\0" in data
            return data

        def list_files(path: str) -> list[str] | None:
            names = self.listings[os.path.abspath(path)] = inputs.list_files(path)
            return names

        def on_read(path: str, data: bytes, is_env_file: bool) -> None:
            inputs.on_read(path, data, is_env_file)
            if is_env_file:
                del self.sizes[os.path.abspath(path)]
            else:
                self.contents[os.path.abspath(path)] = data

        self.paths, self.sandbox = list(map(os.path.abspath, inputs.paths)), inputs.sandbox
        return dataclasses.replace(inputs, load=load, list_files=list_files, on_read=on_read)

    def replaying(self, inputs: Inputs) -> Inputs:
        """Return inputs that see this project, and nothing of this machine."""

        def load(path: str) -> bytes:
            if path in self.contents:
                return self.contents[path]
            if path not in self.sizes:
                raise FileNotFoundError(errno.ENOENT, "the cluster has no copy of it")
            size, is_binary = self.sizes[path]
            return (b"\0" if is_binary else b" ") * size

        def on_read(path: str, _data: bytes, _is_env_file: bool) -> None:
            if path in self.sizes and path not in self.contents:
                raise InvalidRequestError(f"the cluster has no copy of {path}. {NEEDS_CHECKOUT}")

        def is_file(path: str) -> bool:
            return path in self.sizes or path in self.contents

        return dataclasses.replace(
            inputs,
            environment={},
            load=load,
            on_read=on_read,
            list_files=lambda path: None if is_file(path) else self.listings.get(path, []),
            is_file=is_file,
        )

    def scan(self, path: str) -> Tree:
        """See `Uploader`."""
        return self.trees.get(path, Tree())

    def upload(self, path: str, *, encrypt: bool = False) -> str:  # noqa: ARG002
        """Return the earlier upload, whether or not it is encrypted."""
        if path not in self.uploads:
            raise InvalidRequestError(f"the cluster has no copy of {path}. {NEEDS_CHECKOUT}")
        return self.uploads[path]

    def image(self, source: ImageSource) -> str:
        """Return the image that was uploaded for a source, or else its tag."""
        return self.images.get(source.name, {}).get(source.tag, source.tag)
