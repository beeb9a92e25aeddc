"""Where `backup enable` puts everything, below s3://BUCKET/PREFIX/.

state/                       Snapshots of the cluster's state, encrypted with age
volumes/NAMESPACE.volumes/   A restic repository for each volume name, and .images for pushed images
volumes/NAMESPACE/           Before 0.6: a restic repository of all host volumes, with the cluster's password
volumes/NAMESPACE.images/    Before 0.6: the same for pushed images
postgres/NAMESPACE/          A pgBackRest repository, with one stanza per database
access/CLUSTER_ID.age        The tokens and certificates that are still valid; see access_record.py
owner/CLUSTER_ID             The claim of the cluster that backs up here
retired/                     Markers for lost servers and replaced keys; see retirement.py
trash/                       What nodes have deleted or overwritten; see trash.py
checks/                      Short-lived objects with which hosts test their access

Neither restic nor pgBackRest can replace a repository's master key, so rotated keys use volumes-ID/ and postgres-ID/.
"""

import functools
import hashlib
import hmac
import re
from collections.abc import Iterator

lazy from botocore.loaders import create_loader

from nomadpy.backups.s3 import CLUSTER_DIGITS, Bucket, StoredBackup, directory_of
from nomadpy.config.blocks import AwsStorage
from nomadpy.config.integrations import cluster_settings as settings
from nomadpy.models.cluster.backups import Storage

STATE, VOLUMES, POSTGRES, OWNER, CHECKS = "state", "volumes", "postgres", "owner", "checks"
RETIRED, TRASH = "retired", "trash"
ACCESS = "access"
SNAPSHOT_PREFIX = "nomad"
DEFAULT_REGION = "us-east-1"

_FIELDS = {
    "url": (
        r"s3://[a-z0-9][a-z0-9.-]{2,62}(/\w[\w.-]{0,63}){0,8}",
        "the destination must be s3://BUCKET or s3://BUCKET/PREFIX, with only letters, digits, dots, hyphens and underscores",
    ),
    "endpoint": (
        r"(https?://([\w.-]{1,253}|\[[0-9a-fA-F:]{2,39}\])(:\d{1,5})?)?",
        "the endpoint must be https://HOST[:PORT] or http://HOST[:PORT]",
    ),
    "region": (r"[\w-]{0,64}", "the region must be a name such as us-east-1"),
    "access_key_id": (r"[!-~]{1,256}", "set AWS_ACCESS_KEY_ID to the storage's access key"),
    "secret_access_key": (r"[ -~]{1,256}", "set AWS_SECRET_ACCESS_KEY to the storage's secret key"),
    "ca_pem": (
        r"(?![\s\S]{16385})(-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----\s*)*",
        "the storage's CA file must have only PEM certificates, and at most 16 KiB",
    ),
}


def storage_errors(storage: Storage) -> Iterator[str]:
    """Yield an error for each invalid field. Errors never quote a value, which could be a misplaced secret."""
    for field, (pattern, message) in _FIELDS.items():
        if not re.fullmatch(pattern, getattr(storage, field), re.ASCII):
            yield message


def bucket_name(storage: Storage) -> str:
    """Return the bucket in the URL."""
    return storage.url.split("/")[2]


def directory(storage: Storage, *parts: str) -> str:
    """Return a key prefix below the URL, with a trailing slash."""
    return directory_of("/".join([*storage.url.split("/")[3:], *parts]))


def endpoint(storage: Storage) -> str:
    """Return the service's URL."""
    region = storage.region or DEFAULT_REGION
    return storage.endpoint or f"https://s3.{region}.{_aws_domain(region)}"


@functools.cache
def _aws_domain(region: str) -> str:
    """Each AWS partition, such as China or the European Sovereign Cloud, has its own."""
    partitions = create_loader().load_data("partitions")["partitions"]
    matching = (row for row in partitions if re.match(row["regionRegex"], region))
    return str(next(matching, partitions[0])["outputs"]["dnsSuffix"])


def state_settings(storage: Storage) -> AwsStorage:
    """Return the equivalent `aws_storage` block, without its key and CA files."""
    return AwsStorage(
        s3_bucket=bucket_name(storage),
        s3_key_prefix=directory(storage, STATE),
        s3_region=storage.region or DEFAULT_REGION,
        s3_endpoint=storage.endpoint,
        s3_force_path_style=True,
        access_key_id=storage.access_key_id,
        secret_access_key=storage.secret_access_key,
    )


def open_bucket(storage: Storage) -> Bucket:
    """Return the bucket. This sends no request."""
    return Bucket(state_settings(storage), storage.ca_pem)


def state_snapshots(storage: Storage, cluster_id: str) -> list[StoredBackup]:
    """Return one cluster's snapshots, oldest first. Blocks, and raises StorageError."""
    snapshots = open_bucket(storage).backups(directory(storage, STATE))
    return [snapshot for snapshot in snapshots if snapshot.cluster == cluster_id[:CLUSTER_DIGITS]]


def for_keys(name: str, keys_id: str) -> str:
    """Return the name of VOLUMES or POSTGRES for one generation of keys."""
    return f"{name}-{keys_id}" if keys_id else name


def restic_repository(storage: Storage, keys_id: str = "") -> str:
    """Return the value of `volume_backups.repository`."""
    return (
        f"s3:{endpoint(storage)}/{storage.url.removeprefix('s3://')}/{for_keys(VOLUMES, keys_id)}"
    )


def repository_path(namespace: str, volume: str) -> str:
    """Return the path below `restic_repository` for the volumes with one name, or with "", for the namespace's images."""
    name = volume or ".images"
    if volume and not re.fullmatch(r"\w[\w.-]*", volume, re.ASCII):
        name = "." + hashlib.sha256(volume.encode()).hexdigest()[:32]
    return f"{namespace}.volumes/{name}"


def repository_password(password: str, path: str) -> str:
    """Return the password for a `repository_path`, which reveals nothing about any other."""
    return hmac.digest(password.encode(), path.encode(), "sha256").hex()


def volume_settings(storage: Storage, password: str, keys_id: str = "") -> dict[str, str]:
    """Return the `volume_backups` settings that send volumes and images to this destination."""
    variable = "volume_backups.environment."
    values = {
        settings.REPOSITORY: restic_repository(storage, keys_id),
        settings.PASSWORD: password,
        settings.CA_PEM: storage.ca_pem,
        f"{variable}AWS_ACCESS_KEY_ID": storage.access_key_id,
        f"{variable}AWS_SECRET_ACCESS_KEY": storage.secret_access_key,
        f"{variable}AWS_DEFAULT_REGION": storage.region,
    }
    return {name: value for name, value in values.items() if value}
