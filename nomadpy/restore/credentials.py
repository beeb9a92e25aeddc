"""Replace every credential that an administrator's laptop or recovery file gives access to."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Settings
from nomadpy.api_client.errors import ApiError, CliError, ignoring_status
from nomadpy.api_client.monitoring import ca_rotation, certificate_renewals
from nomadpy.api_client.views import view
from nomadpy.local import backups, snapshot_keys
from nomadpy.models.cluster.backups import BackupChange, Storage
from nomadpy.models.cluster.cluster_status import ClusterStatus
from nomadpy.provisioning import inventory
from nomadpy.provisioning.progress import LOGGED, Progress
from nomadpy.provisioning.remote.operation import ClusterOperation, HostOptions, lasting_problem
from nomadpy.provisioning.remote.own_token import token_name
from nomadpy.provisioning.supported_clusters import require_supported
from nomadpy.restore import key_rotation
from nomadpy.restore.credential_plan import (
    STEPS,
    CredentialPlan,
    JournalFile,
    Step,
    left_to_a_person,
    remaining_steps,
    starting_point,
)
from nomadpy.restore.journal import scoped
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

_KEYRING = "/v1/operator/keyring"
_REENCRYPT_S = 600
_TOKEN_ROUNDS = 5


@dataclass(frozen=True, kw_only=True)
class CredentialOptions(HostOptions):
    """force: continue without offline clients, and without a new CA if the cluster cannot rotate it."""

    recovery_file: str = ""
    keyring_file: str = ""
    force: bool = False


class CredentialRotation(ClusterOperation[CredentialOptions]):
    """See `Operation`. It takes no lock, because the thief could hold that. Each step is safe to repeat."""

    def __init__(
        self, settings: Settings, options: CredentialOptions, progress: Progress = LOGGED
    ) -> None:
        super().__init__(settings, options, progress)
        self.callback(lambda: self.client.close())

    def plan(self) -> CredentialPlan:
        """Check everything that could stop the rotation halfway, and find where an earlier run stopped."""
        self._require_own_management_token()
        overview = backups.overview(self.client)
        if overview.paused:
            raise CliError(
                "Nothing was changed, because this cluster is a rehearsal or is still being restored."
            )
        self._file = JournalFile(overview.cluster_id)
        journal = starting_point(self._file.read(), overview.policy, SystemClock.now_ns())
        if "ca" not in journal.done:
            pools = ca_rotation.pools_with_tokens(self.client)
            journal.token_pools = sorted({*journal.token_pools, *pools})
        self._storage = None
        if overview.policy.url:
            require_supported(view(ClusterStatus, inventory.cluster_status(self.client)))
            path = self.options.recovery_file or journal.recovery_path
            self._target = backups.RecoveryTarget(
                overview.cluster_id, path, self.options.keyring_file
            )
            if (
                "backup-keys" in journal.done
                and str(self._target.path.absolute()) != journal.recovery_path
            ):
                raise CliError(
                    f"The new keys are already in {journal.recovery_path}, so omit -recovery-file."
                )
            journal.recovery_path = str(self._target.path.absolute())
            self._storage = self._new_storage()
        return CredentialPlan(
            journal,
            remaining_steps(journal, overview.policy),
            sorted(map(_name_of, self._tokens())),
            self._storage.access_key_id if self._storage else None,
        )

    def apply(self, plan: CredentialPlan) -> list[str]:
        """Carry out the remaining steps, and return what a person still has to do."""
        journal = self._journal = plan.journal
        self._is_retrying_backups = "backup-keys" in journal.done
        actions: dict[Step, Callable[[], list[str]]] = {
            "tokens": self._replace_tokens,
            "ca": self._replace_ca,
            "root-keys": self._replace_root_keys,
            "last-token": self._replace_tokens,
            "snapshot-key": self._replace_snapshot_key,
            "backup-keys": self._replace_backup_keys,
            "certificates": self._replace_certificates,
            "backups": self._back_up,
        }
        self._file.write(journal)
        try:
            for step in plan.remaining_steps:
                if "backup-keys" in plan.remaining_steps and "backup-keys" not in journal.done:
                    # The lost token can turn them on again until it is deleted.
                    self._pause_backups()
                self.progress.report(f"==> {STEPS[step]}")
                journal.left[step] = actions[step]()
                journal.done.append(step)
                self._file.write(journal)
        except CliError, KeyboardInterrupt:
            is_paused = journal.had_backups_on and "backup-keys" not in journal.done
            paused = ", and backups are paused until it is" if is_paused else ""
            self.progress.warn(f"The rotation is not finished{paused}. Run this command again.")
            raise
        self._file.delete()
        return list(left_to_a_person(journal))

    def _require_own_management_token(self) -> None:
        settings = self.client.settings
        if not settings.context or contexts.get_context(settings.context).token != settings.token:
            raise CliError(
                "Nothing was changed, because the new token has to be saved in a context. Unset NOMAD_ADDR and "
                "NOMAD_TOKEN, and if you have no context, run: nomadpy context admin -use -ssh USER@SERVER NAME"
            )
        if (
            self.client.get("/v1/acl/token/self", doing="checking the token")["Type"]
            != "management"
        ):
            raise CliError("Rotating the credentials requires a management token.")

    def _new_storage(self) -> Storage | None:
        """Return the storage with the environment's access key, unless the cluster already has that key."""
        if not os.environ.get("AWS_ACCESS_KEY_ID", "").strip():
            return None
        current = backups.read_recovery(self.client).storage
        # The location stays as it is, so the variables that describe it are left out.
        names = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
        given = backups.storage_from(
            current.url, {name: os.environ.get(name, "") for name in names}, str
        )
        storage = replace(
            current, access_key_id=given.access_key_id, secret_access_key=given.secret_access_key
        )
        return None if storage == current else storage

    def _pause_backups(self) -> None:
        if backups.overview(self.client).policy.enabled:
            self.client.delete(backups.PATH, doing="pausing the backups")

    def _reconnect(self, **changes: Any) -> None:
        settings = self.client.settings._replace(**changes)
        self.client.close()
        self.client = self.connect(settings)

    def _tokens(self) -> list[dict[str, Any]]:
        return self.client.get("/v1/acl/tokens", doing="listing the tokens") or []

    def _replace_tokens(self) -> list[str]:
        """The new token is saved before the one in use is deleted, so that an interruption leaves this machine with access."""
        own = self.client.get("/v1/acl/token/self", doing="checking the token")
        request = {"Name": token_name("rotation"), "Type": "management", "Global": own["Global"]}
        token = self.client.put("/v1/acl/token", request, doing="creating a token")
        context = contexts.get_context(self.client.settings.context)
        contexts.save_context(context._replace(token=token["SecretID"]))
        self._reconnect(token=token["SecretID"])
        # A lost token can create others until it is deleted.
        for _ in range(_TOKEN_ROUNDS):
            others = [row for row in self._tokens() if row["AccessorID"] != token["AccessorID"]]
            if not others:
                return []
            names = {*self._journal.deleted_tokens, *map(_name_of, others)}
            self._journal.deleted_tokens = sorted(names - {token["Name"]})
            self._file.write(self._journal)
            for row in others:
                with ignoring_status(400):  # It has just expired.
                    self.client.delete(
                        f"/v1/acl/token/{row['AccessorID']}", doing="deleting a token"
                    )
        raise CliError(
            "New tokens keep appearing. Check `nomadpy acl token list` and `nomadpy acl auth-method list`, "
            "and remove the lost SSH key from the servers."
        )

    def _replace_ca(self) -> list[str]:
        force = self.options.force
        try:
            # The key of a rotation that is already in progress may be in a backup.
            if self.client.get(ca_rotation.ROTATION, doing="querying the CA rotation")["Phase"]:
                self._rotate_ca()
            status = self._rotate_ca()
        except ApiError as error:
            if error.code == 404 or (error.code == 409 and force):
                self._delete_join_tokens()
                return [
                    one_line(f"Replace the CA, whose key may be in a backup: {error.body.strip()}.")
                ]
            if error.code == 409:
                raise CliError(f"{error}\nTo continue regardless, add -force.") from error
            raise
        names = sorted({agent["Name"] for agent in status["LeftBehind"]})
        return [
            one_line(
                f"{name} missed the new CA. Run `nomadpy cluster join` on it with a new token."
            )
            for name in names
        ]

    def _delete_join_tokens(self) -> None:
        for token in self.client.get(ca_rotation.JOIN_TOKENS, doing="listing join tokens") or []:
            with ignoring_status(404):  # It has just expired.
                self.client.delete(
                    f"/v1/cluster/join-token/{token['ID']}", doing="deleting a join token"
                )

    def _rotate_ca(self) -> dict[str, Any]:
        status = ca_rotation.start(self.client, force=self.options.force)
        status = ca_rotation.follow(self.client, status, self.progress.report)
        if self.client.settings.ca_pem:
            ca_rotation.update_context(self.client)
            self._reconnect(ca_pem=contexts.get_context(self.client.settings.context).ca_pem)
        return status

    def _replace_root_keys(self) -> list[str]:
        """An earlier key could sign the identity of a running task, which can read that task's secrets."""
        client = self.client
        key = client.put(f"{_KEYRING}/rotate", query={"full": True}, doing="rotating the root key")[
            "Key"
        ]

        def delete_earlier_keys() -> str:
            for other in client.get(f"{_KEYRING}/keys", doing="listing the root keys"):
                if other["CreateIndex"] < key["CreateIndex"]:
                    # This fails until everything has been encrypted with the new key.
                    client.delete(f"{_KEYRING}/key/{other['KeyID']}", doing="deleting a root key")
            return ""

        if problem := lasting_problem(delete_earlier_keys, _REENCRYPT_S):
            raise CliError(f"{problem}. See the leader's log.")
        return []

    def _replace_snapshot_key(self) -> list[str]:
        status = snapshot_keys.read_status(self.client)
        if status is None or not status.keys:
            return []
        path = snapshot_keys.set_up(self.client, status, rotate=True)
        return [
            f"Replace your copies of the snapshot key with {path}, and keep one outside the cluster. "
            "The lost key still opens earlier snapshots."
        ]

    def _replace_backup_keys(self) -> list[str]:
        """No recovery file ever gets the new access key along with the former encryption keys."""
        client, journal = self.client, self._journal
        change = BackupChange(storage=self._storage, force=self.options.force, keeps_paused=True)
        if self._storage:
            # Replacing the keys reads the bucket, and the former access key may have been revoked.
            backups.configure(client, change)
        key_rotation.start(client, self._target, may_resume=False)
        warnings = [
            "Backups are off. Turn them on with `nomadpy backup enable URL`, and then run "
            f"`nomadpy backup rotate-keys -recovery-file {journal.recovery_path}`."
        ]
        if journal.had_backups_on:
            warnings = backups.configure(client, replace(change, keeps_paused=False)).warnings
        recovery = self._target.save(
            client, replace(backups.read_recovery(client), is_unconfirmed=True)
        )
        journal.bucket_key_id = recovery.storage.access_key_id
        return [*warnings, *recovery.also_needed]

    def _replace_certificates(self) -> list[str]:
        with scoped(self.client, "*") as client:
            listed = client.get(certificate_renewals.CERTIFICATES, doing="listing certificates")
            failures = certificate_renewals.renew(client, listed)
        uploaded = [row for row in listed if row["Source"] == "uploaded"]
        return list(map(one_line, [*failures, *map(certificate_renewals.upload_advice, uploaded)]))

    def _back_up(self) -> list[str]:
        client = self.client
        # Resuming the backups has requested them. Another round would only make an earlier one expire.
        if self._is_retrying_backups:
            client.put(f"{backups.PATH}/run", doing="requesting backups")
        rotation = key_rotation.prove(client, self._target, backups.read_recovery(client))
        if rotation.problems:
            listed = "".join(f"\n  {one_line(problem)}" for problem in rotation.problems)
            raise CliError(f"Some data has no tested backup with the new keys:{listed}")
        return list(map(one_line, rotation.warnings))


def _name_of(token: dict[str, Any]) -> str:
    return str(token["Name"] or token["AccessorID"])
