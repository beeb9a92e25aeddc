"""Replace the values in which users can put secrets with a placeholder.

`JobRedactor` serves callers that can read a job but not its secrets. `Redactor` removes more, for files that leave the
cluster. Both find a job wherever it is nested, as in an allocation, a release or an event.
"""

import re
from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import TaskEvent
from nomadpy.models.allocations.compact_event import whole
from nomadpy.models.jobs import job, resources, service, task, task_blocks
from nomadpy.models.network import middleware
from nomadpy.models.network.secret_tags import REDACTED, is_redacted, secret_in

_JOB_FIELDS: dict[type, frozenset[str]] = {
    kind: frozenset(names.split())
    for kind, names in {
        job.Job: "meta payload dispatch_idempotency_token",
        job.JobListStub: "meta",
        job.JobSubmission: "source variables variable_flags",
        job.VersionSubmission: "source variables variable_flags",
        job.MultiregionRegion: "meta",
        job.TaskGroup: "meta",
        job.CSIMountOptions: "mount_flags",
        resources.CNIConfig: "args",
        task.Task: "env config meta",
        task_blocks.Action: "command args",
        task_blocks.ChangeScript: "command args",
        task_blocks.Secret: "env config",
        task_blocks.TaskArtifact: "getter_source getter_options getter_headers",
        task_blocks.Template: "embedded_tmpl",
        service.ServiceCheck: "command args header body",
        service.SidecarTask: "env config meta",
        service.ConsulHTTPHeaderModifiers: "add set",
        service.ConsulGatewayProxy: "config",
        service.ConsulProxy: "config",
        service.ConsulUpstream: "config",
        middleware.Middleware: "request_headers response_headers",
        middleware.BasicAuth: "users",
    }.items()
}
"""The secret fields of a job. Service discovery publishes a service's metadata, and all tags but those of secret_tags.py."""

_PUBLIC_OPTIONS = frozenset(
    name
    for names in (
        "image image_path class jar_path namespace work_dir runtime",
        "ports network_mode network_aliases hostname extra_hosts dns_servers",
        "volumes volume_subpath seed_volumes writable_copies tmpfs devices",
        "cap_add cap_drop security_opt pid_mode ipc_mode uts_mode userns_mode",
    )
    for name in names.split()
)
"""The entries of a `config` block that say what runs, and what it can reach. Any other text in the block is secret."""
_MOUNT_OPTIONS = ("mount", "mounts", "image_mount")
_PUBLIC_IN_MOUNTS = ("type", "source", "target", "image", "file")

_ONLY_REFERENCES = re.compile(
    r"(\$\{secret\.imported\.\w+\})+"
    r"|\{\{ with nomadVar `nomad/jobs/[\w~/-]+` \}\}\{\{ \(index \. `\w+`\)\.Value( \| base64Decode)? \}\}\{\{ end \}\}"
)
"""What a converted job has in place of a secret. It names a variable, which a plan needs to know."""

_OWN_KEY_PREFIX = "nomadpy_"
"""Starts the metadata that says what a job is, such as a member of a stack."""
_OWN_DIGESTS = ("nomadpy_pre_start", "nomadpy_template_hash")
"""These cover a service's environment, so they would confirm a guessed password."""

_SHARED_NAMES = frozenset(
    name.replace("_", "")
    for names in (
        *_JOB_FIELDS.values(),
        "canary_meta url tags canary_tags policy replacement".split(),
        "data stdout stderr_tail output idempotency_key".split(),
        "parameters context publish_context value secret_id".split(),
    )
    for name in names
)
"""What `Redactor` removes from any struct or JSON object."""


class JobRedactor:
    """Redacts the jobs in structs. Structs that were shared stay shared, as a job is among its allocations."""

    def __init__(self) -> None:
        # The original is kept so that its ID is not reused.
        self._done: dict[int, tuple[job.Job, job.Job]] = {}

    def redact[T](self, value: T) -> T:
        """Return a copy of the same shape and types. The keys of maps, such as variable names, remain."""
        redacted: T = self._value(value, is_secret=False)
        return redacted

    def placeholder(self, _secret: str) -> str:
        """Return what replaces a value that is not empty."""
        return REDACTED

    def _value(self, value: Any, *, is_secret: bool) -> Any:
        if isinstance(value, job.Job):
            if id(value) not in self._done:
                self._done[id(value)] = value, self._struct(value)
            return self._done[id(value)][1]
        if isinstance(value, msgspec.Struct):
            return self._struct(value)
        if isinstance(value, dict):
            return {key: self._entry(key, item, is_secret) for key, item in value.items()}
        if type(value) in (list, tuple):
            return type(value)(self._value(item, is_secret=is_secret) for item in value)
        if is_secret and isinstance(value, str):
            is_public = not value or _ONLY_REFERENCES.fullmatch(value)
            return value if is_public else self.placeholder(value)
        if is_secret and isinstance(value, bytes):
            return b""
        return value

    def _struct(self, struct: msgspec.Struct) -> Any:
        fields = {
            name: self._field(struct, name, value)
            for name in struct.__struct_fields__
            if (value := getattr(struct, name)) and not isinstance(value, int)
        }
        return msgspec.structs.replace(struct, **fields)

    def _field(self, struct: msgspec.Struct, name: str, value: Any) -> Any:
        if name == "path" and isinstance(value, str):
            return self._path(value)
        if name in ("tags", "canary_tags") and isinstance(value, list):
            return list(map(self._tag, value))
        is_secret = name in _JOB_FIELDS.get(type(struct), ())
        if is_secret and name == "config":
            return {key: self._option(key, item) for key, item in value.items()}
        if is_secret and name == "meta":
            return {
                key: self._value(item, is_secret=not _is_own(key)) for key, item in value.items()
            }
        return self._value(value, is_secret=is_secret)

    def _entry(self, _key: object, value: Any, is_secret: bool) -> Any:
        return self._value(value, is_secret=is_secret)

    def _option(self, name: str, value: Any) -> Any:
        if name in _MOUNT_OPTIONS and isinstance(value, list):
            return [self._option(name, mount) for mount in value]
        if name in _MOUNT_OPTIONS and isinstance(value, dict):
            return {
                key: self._value(item, is_secret=key not in _PUBLIC_IN_MOUNTS)
                for key, item in value.items()
            }
        return self._value(value, is_secret=name not in _PUBLIC_OPTIONS)

    def _tag(self, tag: str) -> str:
        secret = secret_in(tag)
        return tag.removesuffix(secret) + self.placeholder(secret) if secret else tag

    def _path(self, path: str) -> str:
        """A health check can pass a token in its query."""
        location, _, query = path.partition("?")
        return f"{location}?{self.placeholder(query)}" if query else path


class Redactor(JobRedactor):
    """Also redacts task output, tags and the like, in structs and in decoded JSON. It matches fields by name alone."""

    def _struct(self, struct: msgspec.Struct) -> Any:
        return super()._struct(whole(struct) if isinstance(struct, TaskEvent) else struct)

    def _field(self, _struct: msgspec.Struct, name: str, value: Any) -> Any:
        return self._entry(name, value, is_secret=False)

    def _entry(self, key: object, value: Any, is_secret: bool) -> Any:
        name = str(key).replace("_", "").lower()
        if _is_own(str(key)):
            return value
        if name == "path" and isinstance(value, str):
            value = self._path(value)
        return self._value(value, is_secret=is_secret or name in _SHARED_NAMES)


def placeholders(document: Any) -> list[str]:
    """Return where decoded JSON has a placeholder, as in `TaskGroups[0].Tasks[0].Env.PASSWORD`."""
    if REDACTED.encode() not in msgspec.json.encode(document):
        return []
    return [place.removeprefix(".") for place in _placeholders(document, "")]


def _placeholders(value: Any, place: str) -> Iterator[str]:
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _placeholders(item, f"{place}.{key}")
    elif isinstance(value, list):
        for at, item in enumerate(value):
            yield from _placeholders(item, f"{place}[{at}]")
    elif isinstance(value, str) and (value.rpartition("?")[2] == REDACTED or is_redacted(value)):
        yield place


def _is_own(key: str) -> bool:
    return key.startswith(_OWN_KEY_PREFIX) and key not in _OWN_DIGESTS
