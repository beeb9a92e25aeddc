"""The flags that set a database's size, image and backups."""

from __future__ import annotations

import os
import re
from datetime import UTC, datetime

from nomadpy._postgres.job import IMAGE_CONTEXT
from nomadpy._postgres.record import MAX_MEMBERS, Database
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options, UsageError, number, text
from nomadpy.cli.core.output import now_ns
from nomadpy.cli.files.text_input import read_file
from nomadpy.cli.local_images import LocalImages
from nomadpy.importers.target import ImageSource
from nomadpy.models.images import PREFIX

SETTINGS = (
    text(
        "backup",
        "Where backups and WAL go: s3://BUCKET/PREFIX, or volume:NAME for a host volume. S3 uses "
        "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL and AWS_CA_BUNDLE. "
        "Set NOMADPY_BACKUP_PASSPHRASE to encrypt them.",
        "location",
    ),
    text("base-image", "Build on this Debian 13 image. Defaults to debian:trixie-slim.", "image"),
    number("cpu", "The CPU to reserve for each member. Defaults to 250.", "MHz"),
    text("image", "Use an image that was built earlier, instead of building one.", "image"),
    number("memory", "The memory of each member. Defaults to 1024.", "MiB"),
    text("replication", "sync (the default), or async, which can lose commits.", "mode"),
    number("retention", "How far back you can restore. Defaults to 14.", "days"),
)
PLACEMENT = (
    number("members", "The number of members. Defaults to one per node, up to three."),
    text("node-pool", "The members' node pool. Defaults to the namespace's.", "pool"),
)
_NUMBERS = (
    ("members", "members", 1, MAX_MEMBERS),
    ("cpu", "cpu", 1, 10**6),
    ("memory", "memory_mb", 256, 10**8),
    ("retention", "retention_days", 1, 36500),
)
_LOCATION = re.compile(r"s3://[a-z0-9][a-z0-9.-]{2,62}(/\w[\w.-]*)*|volume:\w[\w.-]*", re.ASCII)


def apply(options: Options, database: Database) -> None:
    """Copy the flags that were given, except for -image. Raises CliError."""
    for flag, field, minimum, maximum in _NUMBERS:
        if (value := options.number(flag)) is not None:
            if not minimum <= value <= maximum:
                raise UsageError(f"-{flag} must be from {minimum} to {maximum}, not {value}")
            setattr(database, field, value)
    database.replication = options.text("replication", database.replication)
    if database.replication not in ("sync", "async"):
        raise UsageError(f"-replication must be sync or async, not {database.replication!r}")
    if options.text("image") and (options.text("base-image") or options.on("rebuild")):
        raise UsageError("-image cannot be combined with flags that build an image")
    database.base_image = options.text("base-image", database.base_image)
    database.node_pool = options.text("node-pool", database.node_pool)
    if "backup" in options.given:
        _set_backup(database, options.text("backup").rstrip("/"))


def _set_backup(database: Database, location: str) -> None:
    if not _LOCATION.fullmatch(location):
        raise UsageError(
            "-backup must be s3://BUCKET/PREFIX or volume:NAME. "
            "To use a directory, add it with `nomadpy volume register`"
        )
    passphrase = _variable("NOMADPY_BACKUP_PASSPHRASE") or database.backup_passphrase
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
    except (ValueError, OverflowError):
        in_utc = None
    if in_utc is None:
        raise UsageError(f"-to needs a time with a zone, like 2026-03-01T14:05:00Z, not {value!r}")
    if in_utc.timestamp() * 1e9 > now_ns():
        raise UsageError(f"-to is in the future: {value}. Omit it to restore the latest state")
    return f"{in_utc:%Y-%m-%d %H:%M:%S.%f}+00"


def provide_image(call: Call, database: Database) -> None:
    """Build and upload the image if the flags ask for that, or if the cluster does not have it."""
    images, options = LocalImages(call, database.namespace), call.options
    if given := options.text("image"):
        database.image = images.provide(ImageSource("postgres", given))
        return
    if database.image.startswith(PREFIX):
        stored = call.client.get("/v1/images", doing="listing images")
        if all(image["Reference"] != database.image for image in stored):
            database.image = ""
    if not database.image or options.on("rebuild") or options.text("base-image"):
        build = [f"--build-arg=BASE={database.base_image}"] if database.base_image else []
        if options.on("rebuild"):
            # A custom base image may exist only locally.
            build += ["--no-cache"] if database.base_image else ["--no-cache", "--pull"]
        build.append(str(IMAGE_CONTEXT))
        tag = f"nomadpy-postgres:{database.name}"
        database.image = images.provide(ImageSource("postgres", tag, tuple(build)))
