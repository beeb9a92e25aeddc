"""Read mounts, secrets and policies from the Vault that `migrate-from` copies."""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.errors import CliError
from nomadpy.jobspec.vault_paths import KvPath
from nomadpy.runtime.errors import InvalidRequestError, NomadError

if TYPE_CHECKING:
    from nomadpy.agent.vault.operator_client import OperatorClient


class DeniedError(Exception):
    """Vault rejected one request."""


class VaultSource:
    """The Vault to copy from. Methods raise DeniedError if Vault denies a request, and CliError if it is unavailable."""

    def __init__(self, client: OperatorClient, folders: list[str]) -> None:
        """folders: the mounts or folders to copy, or empty for all KV mounts. Raises CliError."""
        self._client = client
        try:
            with _translated_errors():
                mounts = client.read("sys/mounts") or {}
        except DeniedError as error:
            raise CliError(f"Error listing Vault's mounts: {error}") from error
        self.versions = {
            path.strip("/"): 2 if (mount.get("options") or {}).get("version") == "2" else 1
            for path, mount in sorted(mounts.items())
            if mount.get("type") in ("kv", "generic")
        }
        self.roots = [self._root(path.strip("/")) for path in folders or self.versions]

    def read(self, path: str) -> dict[str, Any] | None:
        """Return the data at an API path, or None."""
        with _translated_errors():
            return self._client.read(path)

    def keys(self, folder: KvPath) -> list[str]:
        """List a folder."""
        endpoint = "metadata" if folder.endpoint else ""
        with _translated_errors():
            return self._client.keys(folder._replace(endpoint=endpoint).api_path)

    def _root(self, directory: str) -> KvPath:
        mount = next(
            (
                candidate
                for candidate in self.versions
                if f"{directory}/".startswith(f"{candidate}/")
            ),
            None,
        )
        if mount is None:
            raise CliError(
                f'Vault has no KV mount that contains "{directory}". Its KV mounts are: {", ".join(self.versions)}'
            )
        endpoint = "data" if self.versions[mount] == 2 else ""
        return KvPath(mount, endpoint, directory.removeprefix(mount).strip("/"))


@contextlib.contextmanager
def _translated_errors() -> Iterator[None]:
    try:
        yield
    except InvalidRequestError as error:
        raise DeniedError(error.message) from error
    except NomadError as error:
        raise CliError(f"Error reading from Vault: {error.message}") from error
