"""List and move a repository's files directly, which restic cannot do while it cannot open the repository."""

import base64
import contextlib
import http.client
import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol
from urllib.parse import urlsplit

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.storage_settings import ENDPOINT_VARIABLE, OUTAGE_WAIT_S
from nomadpy.backups.s3 import Bucket, directory_of
from nomadpy.config.blocks import AwsStorage
from nomadpy.config.integrations.cluster_settings import CA_VARIABLE
from nomadpy.runtime.files.atomic_file import sync_path

SET_ASIDE = "set-aside"
"""A directory in the repository that restic ignores."""


class RepositoryFiles(Protocol):
    """Paths are relative to the repository. The methods block, and raise OSError and NomadError."""

    def paths(self, directory: str) -> list[str]:
        """Return the files below a directory."""
        ...

    def set_aside(self, path: str) -> None:
        """Move a file to the same path below SET_ASIDE. Its name is its digest, so no other content is overwritten."""
        ...


def repository_files(environment: Mapping[str, str]) -> RepositoryFiles | None:
    """Return the files that restic uses with these variables, or None unless they are in a directory or in S3."""
    location = environment["RESTIC_REPOSITORY"]
    if os.path.isabs(location):
        return _Directory(Path(location))
    if ENDPOINT_VARIABLE in environment:
        return _Relayed(location.removeprefix("rest:"))
    if not (match := re.fullmatch(r"s3:(?:(https?:)?//)?([^/]+)/([^/]+)(.*)", location)):
        return None
    scheme, host, bucket, prefix = match.groups()
    in_host = re.match(r"s3[.-]([a-z]{2}-[a-z-]+-\d+)\.", host)
    settings = AwsStorage(
        s3_bucket=bucket,
        # Without an endpoint, botocore finds the bucket's region.
        s3_endpoint="" if host == "s3.amazonaws.com" else f"{scheme or 'https:'}//{host}",
        s3_region=environment.get("AWS_DEFAULT_REGION") or (in_host[1] if in_host else ""),
        s3_force_path_style=True,
        access_key_id=environment.get("AWS_ACCESS_KEY_ID", ""),
        secret_access_key=environment.get("AWS_SECRET_ACCESS_KEY", ""),
        session_token=environment.get("AWS_SESSION_TOKEN", ""),
        use_instance_role="AWS_ACCESS_KEY_ID" not in environment,
        ca_file=environment.get("RESTIC_CACERT") or environment.get("SSL_CERT_FILE", ""),
    )
    return _S3(Bucket(settings, environment.get(CA_VARIABLE, "")), directory_of(prefix))


class _Directory:
    def __init__(self, root: Path) -> None:
        self._root = root

    def paths(self, directory: str) -> list[str]:
        files = filter(Path.is_file, (self._root / directory).rglob("*"))
        return sorted(str(file.relative_to(self._root)) for file in files)

    def set_aside(self, path: str) -> None:
        target = Path(SET_ASIDE, path)
        (self._root / target).parent.mkdir(0o700, parents=True, exist_ok=True)
        (self._root / path).rename(self._root / target)
        for directory in (*target.parents, Path(path).parent):
            sync_path(self._root / directory)


class _S3:
    def __init__(self, bucket: Bucket, prefix: str) -> None:
        self._bucket = bucket
        self._prefix = prefix

    def paths(self, directory: str) -> list[str]:
        keys = self._bucket.keys(f"{self._prefix}{directory}/")
        return [key.removeprefix(self._prefix) for key in keys]

    def set_aside(self, path: str) -> None:
        self._bucket.move(self._prefix + path, f"{self._prefix}{SET_ASIDE}/{path}")


class _Relayed:
    """The servers move a deleted file to the bucket's trash, which stands in for SET_ASIDE."""

    def __init__(self, url: str) -> None:
        self._url = urlsplit(url)

    def paths(self, directory: str) -> list[str]:
        files = json.loads(self._request("GET", f"{directory}/"))
        return [f"{directory}/{file['name']}" for file in files]

    def set_aside(self, path: str) -> None:
        self._request("DELETE", path)

    def _request(self, method: str, path: str) -> bytes:
        login, _, address = self._url.netloc.rpartition("@")
        headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
        connection = http.client.HTTPConnection(address, timeout=OUTAGE_WAIT_S)
        with contextlib.closing(connection):
            connection.request(method, f"{self._url.path}/{path}", headers=headers)
            response = connection.getresponse()
            if response.status != 200:
                raise BackupError(f"cannot access {path} in the repository: {response.reason}")
            return response.read()
