"""Decide which S3 requests a database may send with the cluster's credential. Pure.

It reads its namespace's repository, so that it can be restored from another database, and writes only its own stanza.
An allowed request is rebuilt from its parsed parts, so that the storage cannot interpret it differently.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from nomadpy.backups import layout
from nomadpy.models.cluster.backup_calls import RelayGrant

_SEGMENT = r"\.?\w[\w.+~@=,-]*"
_LIST = frozenset({"list-type", "prefix", "delimiter", "continuation-token"})
_OBJECT_QUERIES: dict[str, list[list[str]]] = {
    "GET": [[]],
    "HEAD": [[]],
    "PUT": [[], ["partNumber", "uploadId"]],
    "POST": [["uploads"], ["uploadId"]],
    "DELETE": [[], ["uploadId"]],
}


class DeniedError(Exception):
    """The request is outside the database's scope."""


class Scope:
    """Methods raise DeniedError."""

    def __init__(self, grant: RelayGrant, stanza: str) -> None:
        self._bucket = layout.bucket_name(grant.storage)
        self._read_only = grant.read_only
        self._readable = rf"{grant.repositories}(/{_SEGMENT})*"
        self._writable = rf"{grant.repositories}/(archive|backup)/{re.escape(stanza)}(/{_SEGMENT})+"

    def key(self, method: str, path: str, query: Mapping[str, str]) -> str:
        """Return the key in a decoded path, or "" for a listing, or for a bulk deletion whose body needs `deletion`."""
        bucket, _, key = path.removeprefix("/").partition("/")
        if bucket != self._bucket:
            raise DeniedError
        if key and sorted(query) in _OBJECT_QUERIES.get(method, ()):
            self._check(key, writes=method not in ("GET", "HEAD"))
        elif not key and method == "GET" and query.keys() <= _LIST:
            # Without its slash, the prefix "team" would also list "team-2".
            if not re.fullmatch(
                rf"{self._readable}/({_SEGMENT})?", query.get("prefix", ""), re.ASCII
            ):
                raise DeniedError
        elif (key, method, list(query)) != ("", "POST", ["delete"]):
            raise DeniedError
        return key

    def deletion(self, body: bytes) -> bytes:
        """Return the body to send for a bulk deletion."""
        keys = re.findall(r"<Key>([^<]*)</Key>", body.decode("latin-1"))
        if not keys:
            raise DeniedError
        for key in keys:
            self._check(key, writes=True)
        objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
        return f"<Delete><Quiet>true</Quiet>{objects}</Delete>".encode()

    def _check(self, key: str, *, writes: bool) -> None:
        # This also applies to writes, because the job's author chooses the stanza.
        if not re.fullmatch(self._readable, key, re.ASCII):
            raise DeniedError
        if writes and (self._read_only or not re.fullmatch(self._writable, key, re.ASCII)):
            raise DeniedError
