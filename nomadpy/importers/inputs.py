"""The inputs available to an import: the user's files, the files they reference, the environment, and the current time."""

import json
import os.path
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from nomadpy.hcl.text_files import read_text
from nomadpy.importers.model import slug
from nomadpy.importers.service_inputs import Fallbacks
from nomadpy.importers.source import Field, field_of
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.importers.target import Cluster, Destination, ImageSource
from nomadpy.jobspec.parsing.document import read_yaml_documents
from nomadpy.jobspec.parsing.parse import checked_json
from nomadpy.runtime.errors import InvalidRequestError

MAX_FILE_BYTES = 4 * 1024 * 1024
MAX_FILES = 2000


@dataclass(kw_only=True)
class Sandbox:
    """The limits of a preview.

    first_port: where its published ports start. Only the preview of a fault test has any.
    egress, jobs: the CIDR blocks and other jobs that it may connect to. is_open: whether it may connect to anything.
    The import fills in the project's original `host_names`, and the `ports` that replace its published ones.
    """

    first_port: int = 0
    egress: list[str] = field(default_factory=list)
    jobs: list[str] = field(default_factory=list)
    is_open: bool = False
    cuts_power: bool = False
    fills_disks: bool = False
    trusts_commands: bool = False
    outside_names: dict[str, str] = field(default_factory=dict)
    """The host name that each of the `egress` addresses came from, if any."""
    allowed_names: set[str] = field(default_factory=set)
    """The host names that the user has allowed, in lowercase."""
    host_names: set[str] = field(default_factory=set)
    ports: dict[int, int] = field(default_factory=dict)

    @property
    def is_for_faults(self) -> bool:
        """Whether the preview is deployed for a fault test."""
        return bool(self.first_port)

    def port_for(self, published: int) -> int:
        """Return the preview's replacement for a published port."""
        return self.ports.setdefault(published, self.first_port + len(self.ports))


@dataclass
class Inputs:
    """The inputs to one import.

    load: returns the first MAX_FILE_BYTES + 1 bytes of a file, or raises OSError. name: the stack name, or "" to
    derive it from the files.
    """

    paths: list[str]
    load: Callable[[str], bytes]
    now_ns: int = 0
    name: str = ""
    namespace: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    reported: list[Field] = field(default_factory=list)
    """The documents that the report covers."""
    accepted: Sequence[str] = ()
    """The names of the findings that the files accept. The format sets it."""
    compose_semantics: bool = False
    """Whether Compose files behave as in Docker Compose instead of Swarm."""
    formats_jobs: bool = True
    """Whether to indent and align the job files, which takes a third of a conversion's time."""
    cluster: Cluster = field(default_factory=Cluster)
    provide_image: Callable[[ImageSource], str] | None = None
    """Returns a task's `image` for a source. Without it, all images must be in a registry."""
    list_files: Callable[[str], list[str] | None] = lambda _: None
    """Returns the files below a directory, relative to it: none if it is missing, None if they cannot be copied."""
    _opened: int = 0
    is_file: Callable[[str], bool] = lambda _: False
    """Returns whether a path exists and is not a directory, without opening it."""
    storage: Callable[[str], StackStorage] = lambda _: StackStorage()
    """Returns what is known about the data of the project with this name."""
    env_files: Sequence[str] = ()
    """Replace a Compose project's `.env` file."""
    profiles: Sequence[str] = ()
    """Replace COMPOSE_PROFILES."""
    services: Sequence[str] = ()
    """Compose services that are active whatever their profiles are."""
    joins_network: Callable[[str, tuple[str, ...]], bool] = lambda _name, _namespaces: False
    """Returns whether the Kubernetes or Swarm stack with this name and these namespaces uses the cluster network."""
    fallbacks: Fallbacks = field(default_factory=Fallbacks, repr=False)
    on_read: Callable[[str, bytes, bool], None] = lambda _path, _data, _is_env_file: None
    """Called for each file whose contents are used."""
    sandbox: Sandbox | None = None
    destination: Callable[[str, str], Destination] = lambda _name, _namespace: Destination()
    """Returns what a Kubernetes stack with this name finds in a namespace."""

    def stack_name(self, first_job: str) -> str:
        """Return the stack's name, which defaults to that of the first file or job."""
        stem = os.path.basename(self.paths[0]).partition(".")[0].strip("-")
        return slug(self.name or stem or first_job)

    def content(self, path: str, named_by: Field | None = None, *, is_env: bool = False) -> bytes:
        """Read a file. Raises InvalidRequestError."""
        self._opened += 1
        if self._opened > MAX_FILES:
            raise InvalidRequestError(f"{path}: cannot import more than {MAX_FILES} files")
        try:
            data = self.load(path)
        except OSError as cause:
            message = f"cannot be read: {cause.strerror}"
            if named_by is not None:
                raise named_by.error(f"refers to {path}, which {message}") from cause
            raise InvalidRequestError(f"{path} {message}") from cause
        if len(data) > MAX_FILE_BYTES:
            raise InvalidRequestError(f"{path} is larger than 4 MiB; split it into smaller files")
        self.on_read(path, data, is_env)
        return data

    def size(self, path: str) -> int | None:
        """Return a file's size, or None for a directory or a missing file."""
        try:
            return len(self.load(path))
        except FileNotFoundError, IsADirectoryError, NotADirectoryError:
            return None
        except OSError as cause:
            raise InvalidRequestError(f"{path} cannot be read: {cause.strerror}") from cause

    def text(self, path: str, named_by: Field | None = None, *, is_env: bool = False) -> str:
        """Return a file's text, in any self-identifying encoding."""
        try:
            return read_text(self.content(path, named_by, is_env=is_env))
        except ValueError as problem:
            raise InvalidRequestError(f"{path} {problem}") from problem

    def parse(
        self,
        path: str,
        named_by: Field | None = None,
        tags: Sequence[str] = (),
        *,
        keep_repeats: bool = False,
    ) -> list[Field]:
        """Parse a JSON or YAML file into one or more documents.

        tags: the custom YAML tags to accept. keep_repeats: whether a YAML key may be repeated; its last value wins.
        """
        text = self.text(path, named_by)
        name = "standard input" if path == "-" else path
        if _is_json(text) or (text.strip() and path.lower().endswith(".json")):
            nodes = [checked_json(text, name)]
            if not _is_json(text):
                raise InvalidRequestError(
                    f"{name} is not a single JSON value; wrap multiple values in a list"
                )
        else:
            nodes = read_yaml_documents(text, name, tags, keep_repeats=keep_repeats)
        if not nodes:
            raise InvalidRequestError(f"{name} is empty")
        return [field_of(node, name) for node in nodes]

    def documents(self, *, keep_repeats: bool = False) -> list[Field]:
        """Return the objects in all input files, flattening top-level lists, and include them in the report."""
        documents = [
            document
            for path in self.paths
            for root in self.parse(path, keep_repeats=keep_repeats)
            for document in root.each()
        ]
        self.reported += documents
        return documents


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return False
    return True
