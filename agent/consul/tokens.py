"""Exchange workload identities for Consul tokens, and log the tokens out when their allocations stop.

Tokens are stored on disk before they are used, so that a restarted agent reuses them and can still log them out.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from nomadpy.agent.consul.client import ConsulClient, ConsulFailedError
from nomadpy.runtime import logs
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

REPLICATION_WAITS_S = (0.1, 0.2, 0.5, 1.0, 2.0)
"""A new token may not have reached every Consul server yet."""


class Workload(NamedTuple):
    """A task or service that logs in. `sign` returns its identity, or None if it has none."""

    alloc_id: str
    name: str
    auth_method: str
    sign: Callable[[], Awaitable[str | None]]


class ConsulTokens:
    """The tokens of this node's workloads. A workload without an identity has the token "", which means the agent's."""

    def __init__(self, client: ConsulClient, path: Path) -> None:
        self._client = client
        self._path = path
        self._tokens: dict[str, dict[str, str]] = {}
        self._logins = weakref.WeakValueDictionary[tuple[str, str], asyncio.Lock]()
        self._saving = asyncio.Lock()

    async def load(self) -> None:
        """Read the tokens of an earlier agent process."""
        try:
            data = await asyncio.to_thread(self._path.read_bytes)
            self._tokens = msgspec.json.decode(data, type=dict[str, dict[str, str]])
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:
            log.error(
                "failed to read Consul tokens; workloads will log in again",
                path=str(self._path),
                error=type(error).__name__,
            )

    def cached(self, alloc_id: str, name: str) -> str:
        """Return a workload's token without logging in."""
        return self._tokens.get(alloc_id, {}).get(name, "")

    async def get(self, workload: Workload) -> str:
        """Return the workload's token, logging in if needed. Raises NomadError."""
        async with self._logins.setdefault((workload.alloc_id, workload.name), asyncio.Lock()):
            token = self._tokens.get(workload.alloc_id, {}).get(workload.name)
            if token is not None:
                return token
            identity = await workload.sign()
            token = await self._login(workload, identity) if identity else ""
            self._tokens.setdefault(workload.alloc_id, {})[workload.name] = token
            if token:
                await self._save()
                for wait_s in REPLICATION_WAITS_S:
                    if await self._is_valid(token):
                        break
                    await asyncio.sleep(wait_s)
            return token

    async def revalidate(self, workload: Workload) -> None:
        """Forget a token that Consul no longer knows, so that the next `get` logs in again. Raises NomadError."""
        token = self.cached(workload.alloc_id, workload.name)
        # The servers may have been given a default identity since a workload was found to have none.
        if not token or not await self._is_valid(token):
            self._tokens.get(workload.alloc_id, {}).pop(workload.name, None)

    async def log_out(self, in_use: Callable[[str], bool]) -> None:
        """Log out the tokens of allocations that are no longer in use. Raises NomadError."""
        for alloc_id in [owner for owner in self._tokens if not in_use(owner)]:
            tokens = list(filter(None, self._tokens[alloc_id].values()))
            for token in tokens:
                try:
                    await self._client.request("POST", "acl/logout", token=token)
                except PermissionDeniedError:
                    log.debug("Consul token was already deleted", alloc_id=alloc_id)
            del self._tokens[alloc_id]
            if tokens:
                await self._save()

    async def _login(self, workload: Workload, identity: str) -> str:
        body = {
            "AuthMethod": workload.auth_method,
            "BearerToken": identity,
            "Meta": {"requested_by": f"nomad_{workload.name}"},
        }
        reply = (await self._client.request("POST", "acl/login", body=body)).value
        token = reply.get("SecretID") if isinstance(reply, dict) else None
        if not (isinstance(token, str) and token and token.isprintable()):
            raise ConsulFailedError("Consul's login response has no token")
        return token

    async def _is_valid(self, token: str) -> bool:
        try:
            await self._client.request("GET", "acl/token/self", query={"stale": ""}, token=token)
        except PermissionDeniedError:
            return False
        return True

    async def _save(self) -> None:
        async with self._saving:
            logged_in = {
                alloc_id: {name: token for name, token in tokens.items() if token}
                for alloc_id, tokens in self._tokens.items()
                if any(tokens.values())
            }
            try:
                await asyncio.to_thread(
                    replace_file, self._path, msgspec.json.encode(logged_in), 0o600
                )
            except OSError as error:
                log.error(
                    "failed to store Consul tokens; they will not be logged out if the agent restarts",
                    error=str(error),
                )
