"""Remove the values in which users can put secrets, from data that leaves the cluster for troubleshooting.

Fields are matched by name wherever they are nested, so a job is covered inside an allocation, a release or an event too.
"""

from __future__ import annotations

from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import TaskEvent
from nomadpy.models.allocations.compact_event import whole

REDACTED = "<redacted>"
_FIELDS = frozenset(
    name.replace("_", "")
    for names in (
        "env config meta canary_meta command args embedded_tmpl source variables variable_flags",
        "getter_source getter_options getter_headers url tags canary_tags policy",
        "header request_headers response_headers add set body users replacement",
        "payload data stdout stderr_tail output idempotency_key dispatch_idempotency_token",
        "parameters context publish_context mount_flags value secret_id",
    )
    for name in names.split()
)
_OWN_KEY_PREFIX = "nomadpy_"
"""Starts the metadata that says what a job is, such as a member of a stack."""


class Redactor:
    """Redacts structs and decoded JSON. Structs that were shared stay shared, as a job is among its allocations."""

    def __init__(self) -> None:
        # The original is kept so that its ID is not reused.
        self._done: dict[int, tuple[msgspec.Struct, msgspec.Struct]] = {}

    def redact(self, value: Any, *, is_secret: bool = False) -> Any:
        """Return a copy of the same shape and types. The keys of maps, such as variable names, remain."""
        if isinstance(value, msgspec.Struct):
            return self._struct(whole(value) if isinstance(value, TaskEvent) else value)
        if isinstance(value, dict):
            return {key: self._entry(key, item, is_secret) for key, item in value.items()}
        if type(value) in (list, tuple):
            return type(value)(self.redact(item, is_secret=is_secret) for item in value)
        if is_secret and isinstance(value, str):
            return value and REDACTED
        if is_secret and isinstance(value, bytes):
            return b""
        return value

    def _struct(self, struct: msgspec.Struct) -> msgspec.Struct:
        if id(struct) not in self._done:
            fields = {
                name: self._entry(name, getattr(struct, name), is_secret=False)
                for name in struct.__struct_fields__
            }
            self._done[id(struct)] = struct, msgspec.structs.replace(struct, **fields)
        return self._done[id(struct)][1]

    def _entry(self, key: object, value: Any, is_secret: bool) -> Any:
        name = str(key).replace("_", "").lower()
        if str(key).startswith(_OWN_KEY_PREFIX):
            return value
        if name == "path" and isinstance(value, str):
            # A health check can pass a token in its query.
            value = value.partition("?")[0]
        return self.redact(value, is_secret=is_secret or name in _FIELDS)
