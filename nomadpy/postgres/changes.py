"""Validate and apply changes to a database's size, image and backups."""

import os
import re
from datetime import UTC, datetime

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.importers.target import ImageSource
from nomadpy.local.builds import ImageBuilder
from nomadpy.local.text_input import read_file
from nomadpy.models.images import PREFIX
from nomadpy.postgres import cluster_backups, passphrases
from nomadpy.postgres.image.member.local import REVISION
from nomadpy.postgres.job import IMAGE_CONTEXT
from nomadpy.postgres.record import MAX_MEMBERS, Database
from nomadpy.runtime.clock import SystemClock

_LOCATION = re.compile(r"s3://[a-z0-9][a-z0-9.-]{2,62}(/\w[\w.-]*)*|volume:\w[\w.-]*", re.ASCII)


class Changes(msgspec.Struct, frozen=True, kw_only=True):
    """The flags of `postgres create` and `update`. None keeps a setting."""

    members: int | None = None
    cpu: int | None = None
    memory: int | None = None
    retention: int | None = None
    replication: str | None = None
    base_image: str | None = None
    node_pool: str | None = None
    backup: str | None = None
    package: list[str] = []
    image: str = ""
    rebuild: bool = False

    @property
    def builds_image(self) -> bool:
        """Whether they ask for a new image."""
        return bool(self.rebuild or self.base_image or self.package)


def with_changes(stored: Database, changes: Changes) -> Database:
    """Return a copy with all changes but the image. A backup's keys come from the environment. Raises CliError."""
    values = {
        "members": _in_range("members", changes.members, 1, MAX_MEMBERS),
        "cpu": _in_range("cpu", changes.cpu, 1, 10**6),
        "memory_mb": _in_range("memory", changes.memory, 256, 10**8),
        "retention_days": _in_range("retention", changes.retention, 1, 36500),
        "replication": changes.replication,
        "base_image": changes.base_image,
        "node_pool": changes.node_pool,
    }
    database = replace(stored, **{key: value for key, value in values.items() if value is not None})
    if database.replication not in ("sync", "async"):
        raise UsageError(f"-replication must be sync or async, not {database.replication!r}")
    for package in changes.package:
        if not re.fullmatch(r"[a-z0-9][a-z0-9+.-]{0,78}[a-z0-9]", package):
            raise UsageError(f"-package needs the name of a Debian package, not {package!r}")
    database.packages = " ".join(sorted({*database.packages.split(), *changes.package}))
    if changes.image and changes.builds_image:
        raise UsageError("-image cannot be combined with flags that build an image")
    if changes.backup is not None and changes.backup != cluster_backups.LOCATION:
        _set_backup(database, changes.backup.rstrip("/"))
    return database


def with_cluster_backups(
    client: Client, database: Database, changes: Changes, *, by_default: bool = False
) -> Database:
    """Apply `-backup cluster`, or `by_default`, the cluster's policy if there is no other location. Raises CliError."""
    is_requested = changes.backup == cluster_backups.LOCATION
    if is_requested or (by_default and not database.backup and changes.backup is None):
        return cluster_backups.relayed(client, database, required=is_requested) or database
    return database


def _in_range(flag: str, value: int | None, minimum: int, maximum: int) -> int | None:
    if value is not None and not minimum <= value <= maximum:
        raise UsageError(f"-{flag} must be from {minimum} to {maximum}, not {value}")
    return value


def _set_backup(database: Database, location: str) -> None:
    if not _LOCATION.fullmatch(location):
        raise UsageError(
            "-backup must be s3://BUCKET/PREFIX, volume:NAME or cluster. "
            "To use a directory, add it with `nomadpy volume register`"
        )
    if cluster_backups.is_relayed(database):
        # The user has never seen that passphrase, and so could not restore from the new location.
        database.backup_passphrase = ""
    given = _variable(passphrases.VARIABLE)
    passphrase = "" if given == passphrases.NONE else given or database.backup_passphrase
    if location == database.backup and passphrase != database.backup_passphrase:
        raise CliError("The passphrase of existing backups cannot change. Use a new location.")
    database.backup, database.backup_passphrase = location, passphrase
    if database.backup_volume:
        return
    database.s3_key = _variable("AWS_ACCESS_KEY_ID")
    database.s3_secret = _variable("AWS_SECRET_ACCESS_KEY")
    if not (database.s3_key and database.s3_secret) or _variable("AWS_SESSION_TOKEN"):
        raise CliError(
            "S3 backups need a key that does not expire. Set AWS_ACCESS_KEY_ID and "
            "AWS_SECRET_ACCESS_KEY, and unset AWS_SESSION_TOKEN."
        )
    database.s3_region = _variable("AWS_REGION") or _variable("AWS_DEFAULT_REGION") or "us-east-1"
    database.s3_endpoint = _variable("AWS_ENDPOINT_URL_S3") or _variable("AWS_ENDPOINT_URL")
    if not re.fullmatch(r"(https://[\w.-]+(:\d+)?/?)?", database.s3_endpoint):
        raise CliError("AWS_ENDPOINT_URL must be https://HOST[:PORT]; pgBackRest requires TLS.")
    database.s3_ca = read_file(file, max_mb=1) if (file := _variable("AWS_CA_BUNDLE")) else ""
    if file and "CERTIFICATE-----" not in database.s3_ca:
        raise CliError(f"{file} contains no PEM certificate. Check AWS_CA_BUNDLE.")
    if len(database.s3_ca) > 32 << 10:
        raise CliError("AWS_CA_BUNDLE exceeds 32 KiB. Unset it, or name only the endpoint's CA.")


def _variable(name: str) -> str:
    if not (value := os.environ.get(name, "").strip()).isprintable():
        raise CliError(f"{name} must be one line without control characters.")
    return value


def restore_time(value: str) -> str:
    """Return -to in UTC, as PostgreSQL writes it. Raises UsageError."""
    try:
        timestamp = datetime.fromisoformat(value)
        in_utc = timestamp.astimezone(UTC) if timestamp.tzinfo else None
    except ValueError, OverflowError:
        in_utc = None
    if in_utc is None:
        raise UsageError(f"-to needs a time with a zone, like 2026-03-01T14:05:00Z, not {value!r}")
    if in_utc.timestamp() * 1e9 > SystemClock.now_ns():
        raise UsageError(f"-to is in the future: {value}. Omit it to restore the latest state")
    return f"{in_utc:%Y-%m-%d %H:%M:%S.%f}+00"


def renew_image(client: Client, database: Database, changes: Changes) -> None:
    """Replace an image from an earlier version of nomadpy. Raises CliError, and then keeps it."""
    if not database.image.startswith(f"{PREFIX}postgres@"):
        raise CliError(
            "The database runs an image that was passed with -image. Pass a newer one, or add -rebuild to replace it."
        )
    renewed = replace(database, image="")
    provide_image(client, renewed, changes)
    database.image, database.built_image = renewed.image, renewed.built_image


def renew_for_restore(client: Client, database: Database, changes: Changes) -> None:
    """Replace an image that may be too old to detect missing WAL. A restore is never held up by a failed build."""
    is_ours = database.image.startswith(f"{PREFIX}postgres@")
    is_current = database.built_image == f"{REVISION} {database.image}"
    if is_ours and not (is_current or changes.image or changes.builds_image):
        try:
            renew_image(client, database, changes)
        except CliError as error:
            client.warn(f"Warning: the restore uses the database's earlier image. {error}")


def provide_image(client: Client, database: Database, changes: Changes) -> None:
    """Build and upload the image if the changes ask for that, or if the cluster does not have it."""
    images = ImageBuilder(client, database.namespace)
    tag = changes.image or f"nomadpy-postgres:{database.name}"

    def provide(*build: str) -> str:
        images.architectures[tag] = images.pool_architectures(database.node_pool)
        return images.provide(ImageSource("postgres", tag, build))

    if changes.image:
        database.image = provide()
        return
    if database.image.startswith(PREFIX):
        stored = client.get("/v1/images", doing="listing images")
        if all(image["Reference"] != database.image for image in stored):
            database.image = ""
    if not database.image or changes.builds_image:
        build = [f"--build-arg=BASE={database.base_image}"] if database.base_image else []
        if database.packages:
            build.append(f"--build-arg=PACKAGES={database.packages}")
        if changes.rebuild:
            # A custom base image may exist only locally.
            build += ["--no-cache"] if database.base_image else ["--no-cache", "--pull"]
        build.append(str(IMAGE_CONTEXT))
        database.image = provide(*build)
        database.built_image = f"{REVISION} {database.image}"
