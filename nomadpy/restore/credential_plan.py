"""What a rotation of all credentials has to do, how far it has come, and what it leaves to a person."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import private_directory
from nomadpy.api_client.monitoring.ca_rotation import template_advice
from nomadpy.models.cluster.backups import ClusterBackupPolicy
from nomadpy.restore.journal import timestamp
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND

Step = Literal[
    "tokens",
    "ca",
    "root-keys",
    "last-token",
    "snapshot-key",
    "backup-keys",
    "certificates",
    "backups",
]

STEPS: dict[Step, str] = {
    "tokens": "Give this machine a new token, and delete every other token",
    "ca": "Replace the CA and every agent's certificate, and delete the join tokens",
    "root-keys": "Encrypt the variables with a new root key, and delete the earlier keys",
    "last-token": "Replace this machine's token again, because the old CA's key could have revealed it",
    "snapshot-key": "Replace the key of saved snapshots",
    "backup-keys": "Replace the backups' encryption keys",
    "certificates": "Replace the HTTPS certificates and their keys",
    "backups": "Back up everything with the new keys, and test those backups",
}
"""In order. A snapshot holds every secret, so none is saved until "backup-keys". That comes after everything that can read the new keys."""

RESUMABLE_NS = 86400 * SECOND
"""An interrupted rotation resumes only within this time. Later it starts over, because the credentials that it has
already replaced may have leaked in the meantime."""


class RotationJournal(msgspec.Struct, kw_only=True):
    """A rotation's progress. It holds no secrets, and stays on this machine, because the thief could edit one in the cluster.

    former_keys_id: that of the backup keys at the start. left: what a step could not do itself.
    token_pools: the node pools whose join tokens it deletes.
    """

    start_ns: int
    had_backups_on: bool
    former_keys_id: str
    recovery_path: str = ""
    done: list[Step] = []
    deleted_tokens: list[str] = []
    token_pools: list[str] = []
    bucket_key_id: str = ""
    left: dict[Step, list[str]] = {}


class CredentialPlan(NamedTuple):
    """What is left to do in a rotation of all credentials."""

    journal: RotationJournal
    remaining_steps: list[Step]
    token_names_to_delete: list[str]
    new_bucket_key_id: str | None
    """None keeps the bucket's current access key."""

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        journal = self.journal
        lines = []
        if journal.done:
            lines.append(f"Resume the rotation that started at {timestamp(journal.start_ns)}")
        if journal.had_backups_on and "backup-keys" in self.remaining_steps:
            lines.append(
                "Pause the backups, so that the lost recovery file opens none with new secrets"
            )
        for step in self.remaining_steps:
            lines.append(STEPS[step])
            if step == "tokens":
                lines += [one_line(f"  {name}") for name in self.token_names_to_delete]
            elif step == "ca":
                lines += [
                    one_line(f'  The launch templates of node pool "{pool}" will need a new token')
                    for pool in journal.token_pools
                ]
            elif step == "backup-keys":
                lines.append(f"  Write the new recovery file {journal.recovery_path}")
                lines.append(
                    one_line(f"  Switch to the bucket's access key {self.new_bucket_key_id}")
                    if self.new_bucket_key_id
                    else "  Keep the bucket's access key, because AWS_ACCESS_KEY_ID has no other"
                )
        return lines


def starting_point(
    saved: RotationJournal | None, policy: ClusterBackupPolicy, now_ns: int
) -> RotationJournal:
    """Return the journal to continue with, which is a new one unless the finished steps still count. Pure."""
    if saved is not None:
        has_leaked = policy.enabled and policy.keys_id == saved.former_keys_id
        if 0 <= now_ns - saved.start_ns < RESUMABLE_NS and not has_leaked:
            return saved
    return RotationJournal(
        start_ns=now_ns,
        had_backups_on=policy.enabled or (saved is not None and saved.had_backups_on),
        former_keys_id=policy.keys_id,
        recovery_path=saved.recovery_path if saved else "",
        deleted_tokens=saved.deleted_tokens if saved else [],
        token_pools=saved.token_pools if saved else [],
    )


def remaining_steps(journal: RotationJournal, policy: ClusterBackupPolicy) -> list[Step]:
    """Pure."""
    skipped = set(journal.done)
    if not policy.url:
        skipped.add("backup-keys")
    if not journal.had_backups_on:
        skipped.add("backups")
    return [step for step in STEPS if step not in skipped]


def left_to_a_person(journal: RotationJournal) -> Iterator[str]:
    """Yield what the cluster cannot do itself. Pure."""
    yield "Remove the lost SSH key from every host, and end the logins at your providers, unless you already have."
    for step in STEPS:
        yield from journal.left.get(step, ())
    yield from (one_line(template_advice(pool)) for pool in journal.token_pools)
    if journal.recovery_path:
        yield (
            f"Move {journal.recovery_path} off this machine, such as into a password manager, and replace every "
            "earlier copy. Earlier files open no new backup."
        )
        yield one_line(
            f"The cluster uses the bucket's access key {journal.bucket_key_id}. Revoke the earlier ones at the storage provider. "
            "If the lost recovery file has this one too, export a new key, and run "
            f"`nomadpy backup enable -recovery-file {journal.recovery_path} URL`."
        )
    yield (
        "Look for entries that you do not know in `nomadpy acl auth-method list`, `acl policy list`, `job status`, "
        "`node status` and `server members`."
    )
    yield (
        "Change every application secret at its source: .env files, variables, database passwords and alert channel URLs. "
        "Then run `nomadpy stack env set` and `stack redeploy`, `var put`, or `postgres rotate`."
    )
    yield "Run `nomadpy job restart -reschedule JOB` for jobs that use identity tokens, task certificates or proxy mTLS."
    yield one_line(
        "Replace the deleted tokens that are still needed, with `nomadpy context share`, `context admin` or `job token`: "
        + ", ".join(journal.deleted_tokens)
    )


class JournalFile:
    """Where one cluster's journal is kept. Methods raise CliError."""

    def __init__(self, cluster_id: str) -> None:
        self._path: Path = (
            private_directory("credential-rotations") / f"{cluster_id.encode().hex()}.json"
        )

    def read(self) -> RotationJournal | None:
        """Return the journal of an unfinished rotation."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=RotationJournal)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.DecodeError) as error:
            raise CliError(
                f"Cannot read {self._path}: {error}. To start over, delete it."
            ) from error

    def write(self, journal: RotationJournal) -> None:
        """Replace the journal durably."""
        try:
            replace_file(self._path, msgspec.json.encode(journal), 0o600)
        except OSError as error:
            raise CliError(f"Cannot write {self._path}: {error.strerror}.") from error

    def delete(self) -> None:
        """End the rotation, so that the next one starts from the beginning."""
        with contextlib.suppress(FileNotFoundError):
            self._path.unlink()
