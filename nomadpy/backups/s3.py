"""Store and find backups in an S3-compatible bucket. Every method blocks.

    KEY_PREFIX/PREFIX-20261123T094558.123Z-INDEX-CLUSTER.snap.age

CLUSTER is the start of the cluster ID. Without it, the empty cluster that is created during a recovery would delete the
backups that the recovery needs, and its own would pass for the newest.
"""

import base64
import contextlib
import functools
import hashlib
import io
import re
import shutil
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import IO, Any, NamedTuple

from nomadpy.config.blocks import AwsStorage
from nomadpy.pki.pem import plain_path
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import is_future
from nomadpy.runtime.network.http_proxy import proxy_for, route

CONNECT_TIMEOUT_S = 10.0
READ_TIMEOUT_S = 60.0
ATTEMPTS = 3
MAX_OBJECT_BYTES = 5 << 30
"""S3's limit for a single upload."""
CLUSTER_DIGITS = 8

_STAMP = "%Y%m%dT%H%M%S"
_NAME = re.compile(r"(.+)-(\d{8}T\d{6})\.(\d{3})Z-\d+-([0-9a-f]{8})\.snap\.age")
_CREDENTIALS = "check the access key and its secret"
_DENIED = (401, 403)
_ADVICE = {
    "AccessDenied": "backups need s3:ListBucket, s3:PutObject, s3:GetObject, and s3:DeleteObject",
    "AuthorizationHeaderMalformed": "check the region",
    "ExpiredToken": "renew the session token",
    "InvalidAccessKeyId": _CREDENTIALS,
    "NoSuchBucket": "create the bucket, or check its name",
    "NoSuchKey": "check the name, or end the URL with / to select the newest backup",
    "RequestTimeTooSkewed": "synchronize this host's clock",
    "SignatureDoesNotMatch": _CREDENTIALS,
}


class StorageError(NomadError):
    """A request to the bucket failed. The message contains no credentials."""

    code = "backup-storage"
    is_denied = False
    """The service rejected the key, or the key lacks a permission."""


class StoredBackup(NamedTuple):
    """A backup in the bucket. Instances sort by age, oldest first."""

    saved_ms: int
    key: str
    prefix: str
    cluster: str


def backup_name(prefix: str, now_ns: int, index: int, cluster_id: str) -> str:
    """Return the object name of a new backup."""
    stamp = datetime.fromtimestamp(now_ns // 1_000_000_000, UTC).strftime(_STAMP)
    millis = now_ns // 1_000_000 % 1000
    return f"{prefix}-{stamp}.{millis:03d}Z-{index}-{cluster_id[:CLUSTER_DIGITS]}.snap.age"


def directory_of(key_prefix: str) -> str:
    """Return a key prefix as "a/b/", or "" for the top of the bucket."""
    return f"{trimmed}/" if (trimmed := key_prefix.strip("/")) else ""


@contextlib.contextmanager
def as_file(ca_pem: str) -> Iterator[str]:
    """Yield the path of a temporary file with these certificates, or "" if there are none."""
    if not ca_pem:
        yield ""
        return
    with tempfile.NamedTemporaryFile("w", prefix="nomadpy-ca-") as file:
        file.write(ca_pem)
        file.flush()
        yield file.name


class Bucket:
    """One bucket. Credentials are loaded for each operation, so rotated ones take effect without a restart."""

    def __init__(self, settings: AwsStorage, ca_pem: str = "") -> None:
        """`ca_pem` stands in for the CA file."""
        self._ca_pem = ca_pem
        self._settings = settings

    def url(self, key: str) -> str:
        """Return the s3:// URL of a key."""
        return f"s3://{self._settings.s3_bucket}/{key}"

    def backups(self, directory: str) -> list[StoredBackup]:
        """Return the backups directly below `directory`, oldest first. Raises StorageError."""
        with self._client("list", directory) as client:
            pages = client.get_paginator("list_objects_v2").paginate(
                Bucket=self._settings.s3_bucket, Prefix=directory, Delimiter="/"
            )
            entries = [entry for page in pages for entry in page.get("Contents", [])]
        return sorted(filter(None, map(_dated, entries)))

    def keys(self, prefix: str) -> list[str]:
        """Return every key that starts with `prefix`. Raises StorageError."""
        with self._client("list", prefix) as client:
            pages = client.get_paginator("list_objects_v2").paginate(
                Bucket=self._settings.s3_bucket, Prefix=prefix
            )
            return [entry["Key"] for page in pages for entry in page.get("Contents", [])]

    def size(self, key: str) -> int:
        """Return an object's size in bytes. Raises StorageError."""
        with self._client("inspect", key) as client:
            return int(
                client.head_object(Bucket=self._settings.s3_bucket, Key=key)["ContentLength"]
            )

    def region(self, prefix: str = "") -> str:
        """Return the region for which the service accepts signatures. Raises StorageError.

        botocore follows a rejection to the right region, which other clients do not. HeadBucket would not do, because some
        services name no region in it, and a key that may list only `prefix` cannot call it.
        """
        signed: list[str] = []
        with self._client("list", prefix) as client:
            client.meta.events.register(
                "before-send.s3",
                lambda request, **_: signed.append(str(request.headers["Authorization"])),
            )
            client.list_objects_v2(Bucket=self._settings.s3_bucket, Prefix=prefix, MaxKeys=1)
        match = re.search(r"/([\w-]{1,64})/s3/aws4_request", signed[-1], re.ASCII)
        return match[1] if match else ""

    def is_versioned(self) -> bool:
        """Whether the bucket keeps deleted and overwritten objects. Raises StorageError."""
        with self._client("inspect", "") as client:
            response = client.get_bucket_versioning(Bucket=self._settings.s3_bucket)
            return bool(response.get("Status") == "Enabled")

    def expires_versions(self, prefix: str) -> bool:
        """Whether a lifecycle rule deletes all old versions below `prefix` in time. Raises StorageError."""
        with self._client("inspect", "") as client:
            try:
                response = client.get_bucket_lifecycle_configuration(
                    Bucket=self._settings.s3_bucket
                )
            except client.exceptions.ClientError as error:
                if error.response["Error"].get("Code") != "NoSuchLifecycleConfiguration":
                    raise
                return False
        return any(_expires_versions(rule, prefix) for rule in response.get("Rules", ()))

    def can_delete_versions(self, key: str) -> bool:
        """Write an object, and return whether the credentials can erase it permanently. Raises StorageError."""
        self.upload(key, io.BytesIO(b"check"))
        location = {"Bucket": self._settings.s3_bucket, "Key": key}
        with self._client("delete", key) as client:
            version = client.head_object(**location).get("VersionId", "null")
            try:
                client.delete_object(**location, VersionId=version)
            except client.exceptions.ClientError as error:
                client.delete_object(**location)
                # MinIO reports an object lock with 400.
                if _status(error) not in (400, *_DENIED):
                    raise
                return False
        return True

    def move(self, key: str, target: str) -> None:
        """Copy an object, and delete the original once the copy exists. Raises StorageError."""
        bucket = self._settings.s3_bucket
        with self._client("move", key) as client:
            client.copy_object(Bucket=bucket, Key=target, CopySource={"Bucket": bucket, "Key": key})
            client.head_object(Bucket=bucket, Key=target)
            client.delete_object(Bucket=bucket, Key=key)

    def copy(self, pairs: list[tuple[str, str]]) -> None:
        """Copy each key to its target, in order. Raises StorageError."""
        bucket = self._settings.s3_bucket
        if pairs:
            with self._client("copy objects such as", pairs[0][0]) as client:
                for key, target in pairs:
                    source = {"Bucket": bucket, "Key": key}
                    client.copy_object(Bucket=bucket, Key=target, CopySource=source)

    def upload(self, key: str, source: IO[bytes]) -> None:
        """Upload `source` atomically. The service checks its digest. Raises StorageError, OSError."""
        source.seek(0)
        digest = hashlib.md5(usedforsecurity=False)
        while data := source.read(1 << 20):
            digest.update(data)
        if (size := source.tell()) > MAX_OBJECT_BYTES:
            raise StorageError(
                f"failed to upload {self.url(key)}: {size} bytes exceed the 5 GiB limit"
            )
        source.seek(0)
        with self._client("upload", key) as client:
            client.put_object(
                Bucket=self._settings.s3_bucket,
                Key=key,
                Body=source,
                ContentMD5=base64.b64encode(digest.digest()).decode(),
            )

    def download(self, key: str, target: IO[bytes]) -> None:
        """Raises StorageError, OSError."""
        with self._client("download", key) as client:
            response = client.get_object(Bucket=self._settings.s3_bucket, Key=key)
            shutil.copyfileobj(response["Body"], target)

    def delete(self, keys: list[str]) -> None:
        """Delete one object at a time: S3-compatible services disagree on the checksum of a bulk request."""
        if keys:
            with self._client("delete old backups such as", keys[0]) as client:
                for key in keys:
                    client.delete_object(Bucket=self._settings.s3_bucket, Key=key)

    @contextlib.contextmanager
    def _client(self, action: str, key: str) -> Iterator[Any]:
        from botocore import exceptions, parsers

        expected = (exceptions.BotoCoreError, exceptions.ClientError, parsers.ResponseParserError)
        target = self.url(key)
        try:
            with as_file(self._ca_pem) as ca_file, contextlib.ExitStack() as clients:
                client = clients.enter_context(contextlib.closing(self._connect(ca_file)))
                # Only botocore knows the endpoint, which can also come from its variables and files.
                endpoint = client.meta.endpoint_url
                target += route(endpoint)
                if proxy := proxy_for(endpoint):
                    client = clients.enter_context(
                        contextlib.closing(self._connect(ca_file, proxy))
                    )
                yield client
        except (*expected, ValueError) as error:
            failure = StorageError(f"failed to {action} {target}: {_reason(error)}")
            failure.is_denied = (
                isinstance(error, exceptions.ClientError) and _status(error) in _DENIED
            )
            # Not chained: the original can quote credentials.
            raise failure from None

    def _connect(self, ca_file: str = "", proxy: str = "") -> Any:
        import botocore.config
        import botocore.session

        settings, session = self._settings, botocore.session.Session()
        session.register_component("data_loader", _model_loader())
        if not settings.use_instance_role:
            session.get_component("credential_provider").remove("iam-role")
        config = botocore.config.Config(
            connect_timeout=CONNECT_TIMEOUT_S,
            read_timeout=READ_TIMEOUT_S,
            proxies={"http": proxy, "https": proxy} if proxy else {},
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            s3={"addressing_style": "path" if settings.s3_force_path_style else "auto"},
            # The "auto" mode, which ~/.aws/config can select, queries the instance metadata service.
            defaults_mode="standard",
            # Many S3-compatible services reject the trailing checksums that botocore sends by default.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        return session.create_client(
            "s3",
            region_name=settings.s3_region or session.get_config_variable("region") or "us-east-1",
            endpoint_url=settings.s3_endpoint or None,
            verify=ca_file or plain_path(settings.ca_file) or None,
            aws_access_key_id=settings.access_key_id or None,
            aws_secret_access_key=settings.secret_access_key or None,
            aws_session_token=settings.session_token or None,
            config=config,
        )


@functools.cache
def _model_loader() -> Any:
    """Return the loader that all sessions share. Each loader parses and keeps its own copy of the large S3 model."""
    import botocore.loaders

    return botocore.loaders.create_loader()


def _dated(entry: dict[str, Any]) -> StoredBackup | None:
    """A name that is later than the upload comes from a clock that was ahead, and would pass for the newest."""
    backup = _parse(entry["Key"])
    if backup is None or "LastModified" not in entry:
        return backup
    uploaded_ms = round(entry["LastModified"].timestamp() * 1000)
    if is_future(backup.saved_ms * 1_000_000, uploaded_ms * 1_000_000):
        return backup._replace(saved_ms=uploaded_ms)
    return backup


def _parse(key: str) -> StoredBackup | None:
    match = _NAME.fullmatch(key.rpartition("/")[2])
    if match is None:
        return None
    try:
        saved = datetime.strptime(match[2], _STAMP).replace(tzinfo=UTC)
    except ValueError:
        return None
    return StoredBackup(int(saved.timestamp()) * 1000 + int(match[3]), key, match[1], match[4])


def _expires_versions(rule: dict[str, Any], prefix: str) -> bool:
    expiration, scope = rule.get("NoncurrentVersionExpiration", {}), rule.get("Filter", {})
    return (
        rule.get("Status") == "Enabled"
        # A backup's objects have one version each, so a rule that retains some versions deletes none.
        and bool(expiration.get("NoncurrentDays") and not expiration.get("NewerNoncurrentVersions"))
        and scope.keys() <= {"Prefix"}
        and prefix.startswith(scope.get("Prefix") or rule.get("Prefix", ""))
    )


def _status(error: Any) -> int:
    return int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))


def _reason(error: Exception) -> str:
    """Describe a failure without the service's or the library's text, which can quote keys and signed headers."""
    from botocore import exceptions

    if isinstance(error, exceptions.ClientError):
        code = re.sub(r"[^\w.]", "", str(error.response.get("Error", {}).get("Code")))[:40]
        return f"{code} (HTTP {_status(error)})" + (f"; {_ADVICE[code]}" if code in _ADVICE else "")
    reasons: dict[Any, str] = {
        exceptions.NoCredentialsError: "no credentials; set access_key_id and secret_access_key, the AWS environment "
        "variables, or use_instance_role",
        exceptions.SSLError: "TLS failed; check the endpoint, and set ca_file if it uses a private CA",
        (exceptions.ConnectTimeoutError, exceptions.ReadTimeoutError): "the request timed out",
        exceptions.EndpointConnectionError: "cannot connect; check the endpoint",
        exceptions.ProxyConnectionError: "the proxy refused the connection or its login",
        exceptions.ParamValidationError: "invalid bucket name or key",
    }
    return next(
        (text for kind, text in reasons.items() if isinstance(error, kind)), type(error).__name__
    )
