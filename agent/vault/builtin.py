"""Serve a task's Vault KV reads from the variables in its job's namespace.

The servers check each read against the task's workload identity, so a job's Vault `role` or `policies` grant nothing.
"""

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any
from urllib.parse import unquote

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.template.watches import Read, Reading
from nomadpy.jobspec import vault_paths
from nomadpy.jobspec.template.inputs import Input
from nomadpy.jobspec.vault_paths import KvPath
from nomadpy.runtime.errors import InvalidRequestError

_NEEDS_VAULT = "requires a real Vault; the built-in mode only reads KV secrets"


class BuiltinSecrets:
    """The built-in secrets of one task."""

    def __init__(self, subject: HookedTask, versions: Mapping[str, int], read: Read) -> None:
        """versions: the KV version of each configured mount. read: reads variables with the task's identity."""
        self._subject = subject
        self._versions = versions
        self._read = read
        self._reported: set[str] = set()

    async def read(self, wanted: Input, index: int) -> Reading:
        """See watches.Read. The value is the response that Vault would return."""
        path, _, query = wanted.name.partition("?")
        if wanted.body:
            operation = "issuing certificates" if wanted.kind == "pkiCert" else "a write"
            raise InvalidRequestError(f"{operation} {_NEEDS_VAULT}")
        if query not in ("", "version=0"):
            raise InvalidRequestError(f"reading a specific version {_NEEDS_VAULT}")
        is_list = wanted.kind == "secrets"
        location = vault_paths.builtin_path(unquote(path), self._versions, listing=is_list)
        data, index = await self.fetch(location, index, listing=is_list)
        if data is None:
            self._report_missing(wanted, location)
            return Reading(value=None, index=index)
        return Reading(value=json.dumps({"data": data}, sort_keys=True), index=index)

    async def fetch(
        self, location: KvPath, index: int = 0, *, listing: bool
    ) -> tuple[dict[str, Any] | None, int]:
        """Return the `data` of Vault's response, or None for a missing secret, and its index. Raises NomadError."""
        if len(location.variable) > vault_paths.MAX_VARIABLE_PATH:
            raise InvalidRequestError(
                f"the path of its variable is longer than {vault_paths.MAX_VARIABLE_PATH} characters"
            )
        namespace = self._subject.alloc.namespace
        if listing:
            prefix = f"{location.variable}/"
            rows = await self._read(
                Input(kind="variables", name=prefix, namespace=namespace), index
            )
            return {"keys": _keys(rows.value or (), prefix)}, rows.index
        row = await self._read(
            Input(kind="variable", name=location.variable, namespace=namespace), index
        )
        return None if row.value is None else _data(location, row.value), row.index

    def _report_missing(self, dependency: Input, location: KvPath) -> None:
        if location.variable in self._reported:
            return
        self._reported.add(location.variable)
        hint = (
            f"a secrets engine other than KV {_NEEDS_VAULT}"
            if vault_paths.is_other_engine(dependency.name)
            else "create it with `nomadpy var set`"
        )
        self._subject.say(
            f"Secret {dependency.name} is read from variable {location.variable}, which does not exist; {hint}"
        )


def _keys(variables: Any, prefix: str) -> list[str]:
    below = (variable["Path"].removeprefix(prefix).partition("/") for variable in variables)
    return sorted({vault_paths.unescape(name) + slash for name, slash, _ in below})


def _data(location: KvPath, variable: Mapping[str, Any]) -> dict[str, Any]:
    """Variables keep no history, so the modify index stands in for the version."""
    data = vault_paths.from_items(variable.get("Items") or {})
    version, modified = variable["ModifyIndex"], _timestamp(variable["ModifyTime"])
    metadata = {
        "created_time": modified,
        "custom_metadata": None,
        "deletion_time": "",
        "destroyed": False,
        "version": version,
    }
    match location.endpoint:
        case "data":
            return {"data": data, "metadata": metadata}
        case "subkeys":
            return {"subkeys": _subkeys(data), "metadata": metadata}
        case "metadata":
            return {
                "created_time": _timestamp(variable["CreateTime"]),
                "updated_time": modified,
                "current_version": version,
                "custom_metadata": None,
                "cas_required": False,
                "delete_version_after": "0s",
                "max_versions": 0,
                "oldest_version": 0,
                "versions": {
                    str(version): {
                        "created_time": modified,
                        "deletion_time": "",
                        "destroyed": False,
                    }
                },
            }
    return data


def _subkeys(data: Mapping[str, Any], depth: int = 100) -> dict[str, Any]:
    return {
        key: _subkeys(value, depth - 1) if value and depth and isinstance(value, dict) else None
        for key, value in data.items()
    }


def _timestamp(nanoseconds: int) -> str:
    seconds, fraction = divmod(nanoseconds, 1_000_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{fraction:09d}Z"
