"""Send the requests behind `secret`, `secrets` and `pkiCert`, with consul-template's handling of KV version 2."""

import json
import re
from urllib.parse import unquote

from nomadpy.agent.vault.client import Request, Response, VaultClient, VaultRejectedError
from nomadpy.jobspec import vault_paths
from nomadpy.jobspec.template.inputs import Input

_LOGIN = re.compile(r"(^|/)auth/.+/login(/|$)", re.IGNORECASE)


class SecretRequests:
    """The requests of one task. Remembers which mounts it has seen."""

    def __init__(self, client: VaultClient, namespace: str, *, has_certificate: bool) -> None:
        """has_certificate: the client presents the agent's TLS certificate."""
        self._client = client
        self._namespace = namespace
        self._has_certificate = has_certificate
        self._is_version_2: dict[str, bool] = {}

    async def fetch(self, wanted: Input, token: str) -> Response | None:
        """Return None if there is nothing to read at the path. Raises VaultUnavailableError or VaultRejectedError."""
        path, _, query = wanted.name.partition("?")
        path, body = unquote(path), wanted.body
        if {"", ".", ".."} & set(path.split("/")):
            raise VaultRejectedError("the path has an empty or relative segment")
        if self._has_certificate and _LOGIN.search(path):
            raise VaultRejectedError(
                "templates cannot log in to Vault, because that would use the agent's client certificate"
            )
        is_list = wanted.kind == "secrets"
        if wanted.kind != "pkiCert" and (mount := await self._version_2_mount(path, token)):
            path = vault_paths.in_mount(path, mount, 2, listing=is_list).api_path
            body = body and json.dumps({"data": json.loads(body)})
        if body:
            return await self._client.call(Request("PUT", path, "", body, token, self._namespace))
        request = Request(
            "GET", path, "list=true" if is_list else query, "", token, self._namespace
        )
        return await self._client.find(request) or (Response("{}") if is_list else None)

    async def _version_2_mount(self, path: str, token: str) -> str:
        """Return the path's mount if that is KV version 2, and otherwise ""."""
        for mount, is_version_2 in self._is_version_2.items():
            if f"{path}/".startswith(f"{mount}/"):
                return mount if is_version_2 else ""
        request = Request(
            "GET", f"sys/internal/ui/mounts/{path}", token=token, namespace=self._namespace
        )
        try:
            data = (await self._client.call(request)).data
        except VaultRejectedError:
            # The mount does not exist, or the token may use nothing in it. The request itself reports which.
            return ""
        mount = str(data.get("path") or "").strip("/")
        if self._namespace and not f"{path}/".startswith(f"{mount}/"):
            mount = mount.removeprefix(f"{self._namespace.strip('/')}/")
        options = data.get("options")
        version = options.get("version") if isinstance(options, dict) else None
        self._is_version_2[mount] = data.get("type") == "kv" and version == "2"
        return mount if self._is_version_2[mount] else ""
