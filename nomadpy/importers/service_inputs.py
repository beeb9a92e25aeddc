"""What a Compose service took from the checkout that it was converted in, so that the next one can be compared."""

from dataclasses import dataclass, field

import msgspec

from nomadpy.models.stacks.secret_references import UNKNOWN

NOT_STORED = UNKNOWN
"""Stands for the value of a variable that was set."""


class ServiceInputs(msgspec.Struct, omit_defaults=True):
    """Stored as JSON. Paths are relative to the project directory."""

    variables: dict[str, str | None] = {}
    """Every variable that it refers to. None if it is not set."""
    env_files: dict[str, dict[str, str]] = {}
    mounted: dict[str, str] = {}
    """The local path of the files at each container path."""
    compose_files: list[str] = []
    """The project's top-level files, if several of them were merged."""


class MountDefinition(msgspec.Struct, frozen=True, array_like=True):
    """A mount as it is written, before variables are substituted. files: those that define it and its volume."""

    digest: str
    files: tuple[str, ...]
    has_variables: bool


class ProjectIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """Digests that tell projects of the same name apart. See stacks/building/identity.py."""

    directory: str = ""
    first_commit: str = ""
    traits: tuple[str, ...] = ()


@dataclass
class Checkout:
    """One service's inputs, and what it lacks. `inputs` and `environment` hold secrets."""

    inputs: ServiceInputs = field(default_factory=ServiceInputs)
    defaults: dict[str, set[str | None]] = field(default_factory=dict)
    """What each unset variable expands to. None where its field is omitted."""
    environment: dict[str, tuple[str, list[str]]] = field(default_factory=dict)
    """The environment variables that depend on unset variables, each with its value and those variables."""
    absent_env_files: set[str] = field(default_factory=set)
    absent_mounts: dict[str, str] = field(default_factory=dict)
    """The local paths that are missing or empty, by container path."""
    mounts: dict[str, MountDefinition] = field(default_factory=dict)
    traits: set[str] = field(default_factory=set)
    """Digests of settings that tell this service from another project's."""
    indirect: set[str] = field(default_factory=set)
    """The variables that its build and its env files refer to."""
    build_only: set[str] = field(default_factory=set)
    private_files: set[str] = field(default_factory=set)
    """The container paths of the configs whose contents come from variables."""


@dataclass
class Fallbacks:
    """What the cluster supplies. stored: the stack's variables. The rest is the running release's, for what is missing."""

    stored: dict[str, str] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    env_files: dict[str, dict[str, str]] = field(default_factory=dict)
