"""Validate the `snapshot_agent` block."""

import re
from collections.abc import Iterator
from urllib.parse import urlsplit

from nomadpy.config.blocks import AwsStorage, SnapshotAgent
from nomadpy.config.model import Config
from nomadpy.config.urls import is_web_url

MIN_INTERVAL_NS = 1_000_000_000


def snapshot_agent_errors(config: Config) -> list[str]:
    """Return every error in the block, with file and line where known."""
    if "snapshot_agent" not in config.origins:
        return []
    block = config.snapshot_agent
    has_bucket = "snapshot_agent.aws_storage" in config.origins
    if not block.local_storage.path and not has_bucket:
        return [
            f"{config.origin('snapshot_agent')}snapshot_agent has no destination: add "
            'local_storage { path = "/var/lib/nomadpy-snapshots" } or an aws_storage block'
        ]
    errors = list(_schedule_errors(block))
    if has_bucket:
        errors += [(f"aws_storage.{name}", text) for name, text in _s3_errors(block.aws_storage)]
    return [
        f"{config.origin(f'snapshot_agent.{name}') or config.origin('snapshot_agent')}snapshot_agent.{name} {text}"
        for name, text in errors
    ]


def _schedule_errors(block: SnapshotAgent) -> Iterator[tuple[str, str]]:
    if (path := block.local_storage.path) and not path.startswith("/"):
        yield "local_storage.path", f"must be an absolute path, not {path!r}"
    if block.interval < MIN_INTERVAL_NS:
        yield "interval", "must be at least 1s"
    if block.retain < 1:
        yield "retain", "must be at least 1"
    if not block.prefix or "/" in block.prefix:
        yield "prefix", f"must be a valid file name prefix, not {block.prefix!r}"


def _s3_errors(storage: AwsStorage) -> Iterator[tuple[str, str]]:
    if not re.fullmatch(r"[\w.-]{1,255}", storage.s3_bucket, re.ASCII):
        yield "s3_bucket", "must be a bucket name, without s3:// or a path"
    if not storage.encryption_key_file.startswith("/"):
        yield (
            "encryption_key_file",
            "must be the absolute path of a key file. Create one with `nomadpy operator snapshot keygen FILE`",
        )
    if storage.s3_endpoint and not _is_endpoint(storage.s3_endpoint):
        yield "s3_endpoint", "must be an https:// or http:// URL without credentials or a query"
    if bool(storage.access_key_id) != bool(storage.secret_access_key):
        yield "access_key_id", "and secret_access_key must be set together"
    if storage.session_token and not storage.access_key_id:
        yield "session_token", "requires access_key_id and secret_access_key"


def _is_endpoint(text: str) -> bool:
    return is_web_url(text) and "@" not in text and not urlsplit(text).query
