"""Copy Vault's KV secrets to the variables of the built-in mode, and propose an ACL policy for each job that uses them."""

import contextlib
import json
import shlex
from functools import cached_property

from nomadpy.api_client.errors import CliError
from nomadpy.jobspec import vault_paths
from nomadpy.jobspec.vault_paths import KvPath
from nomadpy.migration import vault_policies
from nomadpy.migration.kinds import Item, Kind, NotTakenError, Setting, SkippedError, Variables
from nomadpy.migration.reading import Json, one_of
from nomadpy.migration.vault_source import DeniedError

MAX_PATHS = 100_000
"""The maximum number of secrets and folders per run."""
_AUTH_PATH = "jwt-nomad"


def _destination(setting: Setting) -> str:
    """Vault's secrets belong to no namespace, and a copy in every one would show them all to each tenant."""
    return setting.namespace or "default"


class VaultSecrets(Variables):
    """The current version of each secret."""

    name, key = "vault-secret", "Name"

    def rows(self, namespace: str) -> list[Json]:
        vault = self.setting.vault
        if vault is None or namespace != _destination(self.setting):
            return []
        rows: dict[str, Json] = {}
        pending, visited = list(reversed(vault.roots)), 0
        while pending:
            directory = pending.pop()
            try:
                keys = vault.keys(directory)
            except DeniedError as error:
                rows[f"{_name(directory)}/*"] = {"Error": f"cannot list it: {error}"}
                continue
            if (visited := visited + len(keys)) > MAX_PATHS:
                raise CliError(
                    f"Vault has more than {MAX_PATHS} secrets. Select some with -vault-path."
                )
            # A selected path may be a secret as well as a folder.
            if directory.key and directory in vault.roots:
                with contextlib.suppress(DeniedError):
                    if not keys or vault.read(directory.api_path):
                        rows[_name(directory)] = {"Place": directory}
            for key in keys:
                location = directory._replace(key=f"{directory.key}/{key}".strip("/"))
                if not key.endswith("/"):
                    rows[_name(location)] = {"Place": location}
                elif location != directory:
                    pending.append(location)
        return [{"Name": name, **row} for name, row in sorted(rows.items())]

    def place(self, item: Item) -> str:
        return f"{self.path}/{item.row['Place'].variable}"

    def read(self, item: Item) -> Json:
        assert self.setting.vault is not None
        if "Error" in item.row:
            raise NotTakenError(item.row["Error"])
        location: KvPath = item.row["Place"]
        if len(location.variable) > vault_paths.MAX_VARIABLE_PATH:
            raise NotTakenError(
                f"its variable's path would be longer than {vault_paths.MAX_VARIABLE_PATH} characters"
            )
        data = self.setting.vault.read(location.api_path) or {}
        if location.endpoint:
            data = data.get("data") or {}
        if not data:
            raise SkippedError("it is empty or deleted")
        self.setting.planned["variable"].add(location.variable)
        item.notes += self._mount_notes(location.mount)
        items = vault_paths.to_items(data)
        return {"Namespace": item.namespace, "Path": location.variable, "Items": items}

    def _mount_notes(self, mount: str) -> list[str]:
        """Mention each mount that the default rules do not describe, once."""
        assert self.setting.vault is not None
        version, planned = self.setting.vault.versions[mount], self.setting.planned["vault-mount"]
        if mount in planned or (version == 2 and "/" not in mount):
            return []
        planned.add(mount)
        return [
            f"add mount {json.dumps(mount)} {{ version = {version} }} to the clients' vault block"
        ]


def _name(location: KvPath) -> str:
    return location._replace(endpoint="").api_path


class VaultPolicies(Kind):
    """One proposal for each job with a `vault` block. None is applied, because a job chooses its own role and policies."""

    name, list_path, path = "vault-policy", "/v1/jobs", "/v1/job"
    key, namespaced = "ID", True

    def rows(self, namespace: str) -> list[Json]:
        if self.setting.vault is None:
            return []
        rows: list[Json] = []
        for row in super().rows(namespace):
            item = Item(namespace, row["ID"], row)
            job = (
                None
                if row["ParentID"]
                else one_of(self.setting.source, self.place(item), item.query)
            )
            tasks = [
                task for group in (job or {}).get("TaskGroups") or () for task in group["Tasks"]
            ]
            if blocks := [task["Vault"] for task in tasks if task.get("Vault")]:
                rows.append({"ID": row["ID"], "Blocks": blocks})
        return rows

    def read(self, item: Item) -> Json:
        vault = self.setting.vault
        assert vault is not None
        names = sorted({name for block in item.row["Blocks"] for name in self._policies_of(block)})
        texts = [(vault.read(f"sys/policies/acl/{name}") or {}).get("policy", "") for name in names]
        try:
            policy = vault_policies.translate(texts, vault.versions, item.namespace, item.name)
        except ValueError as error:
            raise NotTakenError(f"cannot read its Vault policies: {error}") from error
        if not policy:
            raise SkippedError("its Vault policies do not allow reading any KV secret")
        binding = shlex.join(["-namespace", item.namespace, "-job", item.name])
        proposal = (
            f"to match its Vault policies ({', '.join(names)}), review the policy `{policy}`, save it to a file, "
            f"and run `nomadpy acl policy apply {binding} NAME FILE`"
        )
        if item.namespace != _destination(self.setting):
            proposal += (
                f". Copy its secrets with -source-namespace={item.namespace} -vault-path=PATH"
            )
        raise SkippedError(proposal)

    def _policies_of(self, block: Json) -> list[str]:
        assert self.setting.vault is not None
        if block.get("Policies"):
            return list(block["Policies"])
        role = block.get("Role") or self._default_role
        role_data = self.setting.vault.read(f"auth/{self._auth_path}/role/{role}") if role else None
        if role_data is None:
            raise NotTakenError(f'Vault has no role "{role}" in auth/{self._auth_path}')
        return list(role_data.get("token_policies") or ())

    @cached_property
    def _auth_path(self) -> str:
        """Nomad's default path, or else Vault's only JWT auth method."""
        assert self.setting.vault is not None
        methods = self.setting.vault.read("sys/auth") or {}
        paths = [path.strip("/") for path, method in methods.items() if method.get("type") == "jwt"]
        return paths[0] if len(paths) == 1 else _AUTH_PATH

    @cached_property
    def _default_role(self) -> str:
        assert self.setting.vault is not None
        config = self.setting.vault.read(f"auth/{self._auth_path}/config") or {}
        return str(config.get("default_role") or "")
