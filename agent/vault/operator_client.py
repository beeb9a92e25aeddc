"""A blocking Vault client with an operator's token, for commands and for a server's startup."""

import asyncio
import contextlib
import json
import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from nomadpy.agent.vault.client import HttpTransport, Request, Response, VaultClient
from nomadpy.config.integrations.vault import VaultCluster, cluster_from_environment
from nomadpy.hcl.text_files import read_text
from nomadpy.runtime.errors import ConfigError


class OperatorClient:
    """Its methods raise VaultUnavailableError and VaultRejectedError."""

    def __init__(self, cluster: VaultCluster, token: str) -> None:
        self.cluster = cluster
        self._token = token
        self._client = VaultClient(HttpTransport(cluster))

    @classmethod
    def from_environment(cls) -> OperatorClient:
        """Use the same variables and token file as the `vault` command. Raises ConfigError."""
        cluster, token = cluster_from_environment(os.environ), os.environ.get("VAULT_TOKEN", "")
        if not cluster.address:
            raise ConfigError("VAULT_ADDR is not set. Set it to the URL of your Vault.")
        if not token:
            try:
                with contextlib.suppress(OSError, RuntimeError):
                    token = read_text((Path.home() / ".vault-token").read_bytes())
            except ValueError as error:
                raise ConfigError(f"~/.vault-token {error}") from None
        if not token.strip():
            raise ConfigError("VAULT_TOKEN is not set. Set it, or run `vault login`.")
        return cls(cluster, token.strip())

    def read(self, path: str) -> dict[str, Any] | None:
        """Return the data at a path, or None if it does not exist."""
        response = self._send("GET", path)
        return response.data if response else None

    def keys(self, path: str) -> list[str]:
        """List a path. Folders end in a slash."""
        response = self._send("GET", path, query="list=true")
        return list(response.data.get("keys") or ()) if response else []

    def write(self, path: str, body: Mapping[str, Any]) -> Response:
        """Write to a path, which must exist."""
        response = self._send("PUT", path, body=json.dumps(body))
        assert response is not None
        return response

    def delete(self, path: str) -> None:
        """Delete a path if it exists."""
        self._send("DELETE", path)

    def _send(self, method: str, path: str, query: str = "", body: str = "") -> Response | None:
        request = Request(method, path, query, body, self._token, self.cluster.namespace)

        async def send() -> Response | None:
            try:
                return await (self._client.call if body else self._client.find)(request)
            finally:
                await self._client.transport.close()

        # The calling thread may already have an event loop.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, send()).result()
