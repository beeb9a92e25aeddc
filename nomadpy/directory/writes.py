"""Write and delete objects, each only if it still has the version that was planned. Functions raise CliError."""

from collections.abc import Mapping, Sequence

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.variables import read_items, write_items
from nomadpy.api_client.views import view
from nomadpy.directory.changes import Change
from nomadpy.directory.kinds import BACKUP, KINDS
from nomadpy.directory.objects import Cluster, changes_storage
from nomadpy.directory.secrets import resolved
from nomadpy.local import backups
from nomadpy.local.specs.spec_file import Spec
from nomadpy.models.access.auth_method import REDACTED
from nomadpy.models.cluster.backups import BackupChange, BackupsEnabled, RecoveryFile
from nomadpy.models.cluster.directory import BackupSpec
from nomadpy.postgres.cluster_backups import apply_policy

_SETTINGS = "/v1/cluster/settings"
_WITH_IDS = ("role", "binding_rule")


class ObjectWriter:
    """Applies the changes of one plan."""

    def __init__(
        self,
        client: Client,
        cluster: Cluster,
        secrets: Mapping[str, str],
        recovery: backups.RecoveryTarget | None,
    ) -> None:
        """recovery: where the recovery file goes if the backup storage changes."""
        self._client = client
        self._cluster = cluster
        self._secrets = secrets
        self._recovery = recovery
        self._settings_index = cluster.response.settings_index
        self.rule_ids = dict(cluster.rule_ids)

    def apply(self, change: Change) -> None:
        """Create, update or delete one object other than a setting."""
        if change.kind == "variable":
            self._write_variable(change)
        elif change.kind == "backup":
            self._write_backup_policy(change)
        else:
            self._send(change)

    def apply_settings(self, changes: Sequence[Change]) -> None:
        """Change settings in one request, because some are valid only together."""
        body = {
            "Set": {
                row.name: self._spec(row)["Value"] for row in changes if row.action != "delete"
            },
            "Unset": [row.name for row in changes if row.action == "delete"],
        }
        query = {"cas": str(self._settings_index)}
        _, self._settings_index = self._client.request(
            "PUT", _SETTINGS, body=body, query=query, doing="changing the cluster's settings"
        )

    def _spec(self, change: Change) -> Spec:
        """The route of an auth method takes its own placeholder to mean the stored secret."""
        spec: Spec = resolved(
            self._cluster.declared[change.key].spec, lambda name: self._secrets.get(name, REDACTED)
        )
        return spec

    def _send(self, change: Change) -> None:
        key, stored = change.key, self._cluster.stored.get(change.key)
        name = key.label
        if key.kind in _WITH_IDS:
            name = stored.spec["ID"] if stored else ""
        path = f"{KINDS[key.kind].route}/{escaped(name)}".removesuffix("/")
        query = {"cas": change.version, "namespace": key.namespace or None}
        if change.action == "delete":
            self._client.delete(path, query, doing=f'deleting {key.kind} "{key.name}"')
            return
        body = self._spec(change)
        if key.kind in _WITH_IDS:
            body["ID"] = name
        if key.kind == "namespace":
            # Without this, the route would keep the namespace's team.
            body.setdefault("Team", {"Enabled": False})
        response = self._client.put(path, body, query, doing=f'writing {key.kind} "{key.name}"')
        if key.kind == "binding_rule":
            self.rule_ids[key.name] = response["ID"]

    def _write_variable(self, change: Change) -> None:
        key = change.key
        declared = self._cluster.declared[key].spec["Items"]
        supplied = resolved(declared, self._secrets.get)
        items = read_items(self._client, key.label, key.namespace)
        items |= {name: value for name, value in supplied.items() if value is not None}
        try:
            write_items(self._client, key.label, items, key.namespace, int(change.version))
        except ApiError as error:
            if error.code == 409:
                # The response contains the items.
                raise ApiError(
                    409, "it was changed or locked after the plan", f'writing variable "{key.name}"'
                ) from None
            raise

    def _write_backup_policy(self, change: Change) -> None:
        client = self._client
        policy = view(BackupSpec, self._cluster.checked[BACKUP].spec)
        storage = None
        if changes_storage(change.fields):
            secrets = self._spec(change)["Storage"]
            storage = msgspec.structs.replace(
                policy.storage,
                access_key_id=secrets["AccessKeyID"],
                secret_access_key=secrets["SecretAccessKey"],
            )
        existing = self._recovery.existing if self._recovery else None
        request = BackupChange(
            storage=storage,
            schedule=policy.schedule,
            keys=existing.keys if existing else None,
            keeps_paused=not policy.enabled,
        )
        query = {"cas": str(self._settings_index)}
        response = client.put(
            backups.PATH, msgspec.to_builtins(request), query, doing="changing the backup policy"
        )
        for warning in view(BackupsEnabled, response).warnings:
            client.warn(f"Warning: {warning}")
        if not policy.enabled:
            client.delete(backups.PATH, doing="disabling backups")
        self.finish_backup_policy()

    def finish_backup_policy(self) -> None:
        """Do what follows a change of the policy, unless it is done. An earlier run may have been interrupted before that."""
        client, target = self._client, self._recovery
        if BACKUP not in self._cluster.declared:
            return
        if target and _is_outdated(target.existing, backups.read_recovery(client)):
            recovery = target.save(client)
            client.report(
                f"Wrote {target.path}. Store it outside the cluster: no backup can be restored without it."
            )
            versioning = backups.versioning_warning(recovery.storage).splitlines()
            for warning in (*recovery.also_needed, *versioning):
                client.warn(f"Warning: {warning}")
        if not apply_policy(client, backups.overview(client)):
            raise CliError("Some databases do not follow the backup policy.")


def _is_outdated(saved: RecoveryFile | None, current: RecoveryFile) -> bool:
    if saved and not current.keys.includes(saved.keys):
        raise CliError(
            "The recovery file has keys that the cluster lacks. Finish `nomadpy backup rotate-keys`, or choose another file."
        )
    return saved is None or (saved.storage, saved.keys) != (current.storage, current.keys)
