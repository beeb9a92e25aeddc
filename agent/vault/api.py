"""The part of Vault's HTTP API that applications use, as a read-only view of one task's variables."""

import hmac
from collections.abc import Mapping
from typing import Any

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.template.reads import TaskReads
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.template.watches import Reading
from nomadpy.agent.vault.builtin import BuiltinSecrets
from nomadpy.agent.vault.fingerprint import BUILTIN_VERSION
from nomadpy.jobspec import vault_paths
from nomadpy.jobspec.template.inputs import Input
from nomadpy.models.gotime import from_ns
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND

Json = dict[str, Any]

_PERIOD_S = 3600
"""The token is valid while its task runs. Clients see a periodic token that was just renewed."""
_LEASE_S = 32 * 86_400
"""Vault's default lease duration."""
_MAX_EVENTS = 3
"""More would push the task's other events out."""
_MOUNTS = "sys/internal/ui/mounts"
_NEEDS_VAULT = "it only reads KV secrets; for anything else, set enabled = true and an address in the clients' vault block"


class TaskVaultApi:
    """Responds to one task's requests. The servers check each read against its workload identity."""

    def __init__(
        self, subject: HookedTask, token: str, versions: Mapping[str, int], parts: TemplateParts
    ) -> None:
        """versions: the KV version of each configured mount."""
        self._subject = subject
        self._token = token
        self._versions = versions
        self._parts = parts
        self._reads = TaskReads(subject, parts.directories, parts.settings, parts.vault)
        self._secrets = BuiltinSecrets(subject, versions, self._read_variables)
        self._accessor = f"{subject.alloc.id}/{subject.task.name}"
        self._reported: set[str] = set()

    def accepts(self, token: str) -> bool:
        """Whether this is the task's token."""
        return token.isascii() and hmac.compare_digest(token, self._token)

    async def respond(
        self, method: str, path: str, query: Mapping[str, str], token: str
    ) -> tuple[int, Json]:
        """Return the status and body. `path` is decoded, and follows /v1/. Raises NomadError."""
        path = path.strip("/")
        if method in ("GET", "HEAD") and (status := self._status(path)):
            return 200, status
        if path.startswith("auth/") and "login" in path.split("/"):
            raise _unsupported("logging in", "use the token in VAULT_TOKEN or secrets/vault_token")
        if not self.accepts(token):
            raise PermissionDeniedError(
                "invalid token; send the one in this task's VAULT_TOKEN or secrets/vault_token"
            )
        if method == "GET" and query.get("list", "").lower() in ("1", "t", "true"):
            method = "LIST"
        try:
            return await self._route(method, path, query)
        except (InvalidRequestError, PermissionDeniedError) as error:
            self._report(error.message)
            raise

    async def _route(self, method: str, path: str, query: Mapping[str, str]) -> tuple[int, Json]:
        match method, path:
            case "GET" | "POST" | "PUT", "auth/token/lookup-self":
                return 200, self._envelope(data=self._lookup(), mount_type="token")
            case "POST" | "PUT", "auth/token/renew-self":
                return 200, self._envelope(auth=self._renewal(), mount_type="token")
            case "GET", "sys/mounts":
                mounts = await self._mounts()
                return 200, mounts | self._envelope(data=mounts, mount_type="system")
            case "GET", _ if path == _MOUNTS:
                return 200, self._envelope(data={"auth": {}, "secret": await self._mounts()})
            case "GET", _ if path.startswith(f"{_MOUNTS}/"):
                location = vault_paths.builtin_path(
                    path.removeprefix(f"{_MOUNTS}/"), self._versions
                )
                return 200, self._envelope(data=self._mount(location.mount))
        mount = vault_paths.builtin_path(path, self._versions).mount
        if not mount or (mount not in self._versions and vault_paths.is_other_engine(path)):
            # The rest of the path can hold a token or a lease ID.
            raise _unsupported("/v1/" + "/".join(path.split("/")[:2])[:128], _NEEDS_VAULT)
        if method not in ("GET", "LIST"):
            advice = f"change secrets with `nomadpy var set`, because {_NEEDS_VAULT}"
            raise _unsupported("writing", advice)
        return await self._read(path, query.get("version") or "0", listing=method == "LIST")

    async def _read(self, path: str, version: str, *, listing: bool) -> tuple[int, Json]:
        location = vault_paths.builtin_path(path, self._versions, listing=listing)
        if location.api_path != "/".join(filter(None, path.split("/"))) and location.endpoint:
            # Some clients detect version 2 by the start of this warning.
            warning = (
                f"Invalid path for a versioned K/V secrets engine. Use {location.mount}/{location.endpoint}/PATH, "
                f'or add mount "{location.mount}" {{ version = 1 }} to the clients\' vault block'
            )
            self._report(warning)
            return 404, self._envelope(warnings=[warning])
        data, _ = await self._secrets.fetch(location, listing=listing)
        if data is None or (listing and not data["keys"]):
            return 404, {"errors": []}
        is_versioned = location.endpoint in ("data", "subkeys")
        if is_versioned and version not in ("0", str(data["metadata"]["version"])):
            raise _unsupported("reading another version", "omit `version` to read the current one")
        lease_s = 0 if listing or location.endpoint else _LEASE_S
        return 200, self._envelope(data=data, lease_duration=lease_s, mount_type="kv")

    async def _read_variables(self, request: Input, index: int) -> Reading:
        _, read = self._reads.of(request)
        return await read(request, index)

    async def _mounts(self) -> Json:
        """Return the configured mounts, and those with a secret that the task can list."""
        prefix = vault_paths.VARIABLE_PREFIX
        request = Input(kind="variables", name=prefix, namespace=self._subject.alloc.namespace)
        rows = (await self._read_variables(request, 0)).value or ()
        paths = (vault_paths.unescape(row["Path"].removeprefix(prefix)) for row in rows)
        used = (vault_paths.builtin_path(path, self._versions).mount for path in paths)
        return {f"{name}/": self._mount(name) for name in sorted({*self._versions, *used})}

    def _mount(self, name: str) -> Json:
        return {
            "path": f"{name}/",
            "type": "kv",
            "accessor": f"kv_{name}",
            "description": "",
            "options": {} if self._versions.get(name) == 1 else {"version": "2"},
            "config": {
                "default_lease_ttl": _LEASE_S,
                "max_lease_ttl": _LEASE_S,
                "force_no_cache": False,
            },
            "local": False,
            "seal_wrap": False,
        }

    def _status(self, path: str) -> Json | None:
        """Return the body of a route that needs no token. Variables are never sealed, and every node is active."""
        state = {
            "initialized": True,
            "sealed": False,
            "version": BUILTIN_VERSION,
            "cluster_name": "nomadpy",
        }
        match path:
            case "sys/health":
                return state | {
                    "standby": False,
                    "performance_standby": False,
                    "replication_performance_mode": "disabled",
                    "replication_dr_mode": "disabled",
                    "server_time_utc": self._parts.clock.now_ns() // SECOND,
                }
            case "sys/seal-status":
                return state | {
                    "type": "shamir",
                    "t": 1,
                    "n": 1,
                    "progress": 0,
                    "nonce": "",
                    "storage_type": "variables",
                }
            case "sys/init":
                return {"initialized": True}
            case "sys/leader":
                return {"ha_enabled": False, "is_self": False, "leader_address": ""}
        return None

    def _token_fields(self) -> Json:
        return {
            "accessor": self._accessor,
            "entity_id": "",
            "num_uses": 0,
            "orphan": True,
            "policies": ["default"],
            "renewable": True,
        }

    def _lookup(self) -> Json:
        alloc = self._subject.alloc
        return self._token_fields() | {
            "id": self._token,
            "type": "service",
            "path": "auth/token/create-orphan",
            "display_name": f"{alloc.job_id}-{self._subject.task.name}",
            "meta": None,
            "creation_time": alloc.create_time // SECOND,
            "issue_time": from_ns(alloc.create_time),
            "expire_time": from_ns(self._parts.clock.now_ns() + _PERIOD_S * SECOND),
            "explicit_max_ttl": 0,
            **dict.fromkeys(("creation_ttl", "period", "ttl"), _PERIOD_S),
        }

    def _renewal(self) -> Json:
        return self._token_fields() | {
            "client_token": self._token,
            "token_type": "service",
            "token_policies": ["default"],
            "metadata": None,
            "lease_duration": _PERIOD_S,
        }

    def _envelope(self, **fields: Any) -> Json:
        return {
            "request_id": self._parts.entropy.uuid(),
            "lease_id": "",
            "renewable": False,
            "lease_duration": 0,
            "mount_type": "",
            **dict.fromkeys(("data", "wrap_info", "warnings", "auth")),
            **fields,
        }

    def _report(self, reason: str) -> None:
        """Many Vault clients show only the status code."""
        if reason not in self._reported and len(self._reported) < _MAX_EVENTS:
            self._reported.add(reason)
            self._subject.say(one_line(f"A Vault API request failed: {reason[:800]}"))


def _unsupported(subject: str, advice: str) -> InvalidRequestError:
    """Clients read 404 as a missing secret and 501 as an uninitialized Vault, so this is a 400."""
    return InvalidRequestError(f"{subject} is not supported by nomadpy's built-in Vault: {advice}")
