"""Decide which S3 requests a database may send to the cluster's storage. Pure.

It writes only its own stanza, and also reads the one that it is being restored from. An allowed request is rebuilt from its
parsed parts, so that the storage cannot interpret it differently.
"""

import re
from collections.abc import Mapping

from nomadpy.runtime.errors import PermissionDeniedError

_SEGMENT = r"\.?\w[\w.+~@=,-]*"
_LIST = frozenset({"list-type", "prefix", "delimiter", "continuation-token"})
_OBJECT_QUERIES: dict[str, list[list[str]]] = {
    "GET": [[]],
    "HEAD": [[]],
    "PUT": [[], ["partNumber", "uploadId"]],
    "POST": [["uploads"], ["uploadId"]],
    "DELETE": [[], ["uploadId"]],
}
_DENIED = "the request is not for this database's backups"


class DatabaseScope:
    """Methods raise PermissionDeniedError."""

    def __init__(
        self, repositories: str, stanza: str, *, source: str | None = "", read_only: bool = False
    ) -> None:
        """repositories: a regular expression for the key prefixes that the namespace owns.

        source: the ID or name of the database to restore from, "" for none, or None for any in the namespace.
        """
        self._read_only = read_only
        self._namespace = rf"{repositories}(/{_SEGMENT})*"
        stanzas = rf"{repositories}/(archive|backup)"
        self._writable = rf"{stanzas}/{re.escape(stanza)}(/{_SEGMENT})+"
        self._readable = self._writable
        if source is None:
            self._readable = self._namespace
        elif source:
            self._readable += rf"|{stanzas}/{re.escape(source)}(-[^/-]+)?(/{_SEGMENT})+"
        # pgBackRest checks whether a directory is an object before it lists it.
        self._readable += rf"|{repositories}|{stanzas}(/{_SEGMENT})?"

    def check(self, method: str, key: str, query: Mapping[str, str]) -> None:
        """Check a request for an object, or without a key, for a listing."""
        if key and sorted(query) in _OBJECT_QUERIES.get(method, ()):
            writes = method not in ("GET", "HEAD")
            allowed = self._writable if writes else self._readable
            # The job's author chooses the stanza, so the key is also checked against the namespace's pattern.
            is_allowed = _matches(self._namespace, key) and _matches(allowed, key)
            is_allowed = is_allowed and not (writes and self._read_only)
        else:
            # Without its slash, the prefix "team" would also list "team-2".
            is_allowed = (
                (key, method) == ("", "GET")
                and query.keys() <= _LIST
                and _matches(rf"{self._namespace}/({_SEGMENT})?", query.get("prefix", ""))
            )
        if not is_allowed:
            raise PermissionDeniedError(_DENIED)


def replaces_object(method: str, query: Mapping[str, str]) -> bool:
    """Whether an allowed request stores an object, as opposed to a part of one."""
    return (method, list(query)) in (("PUT", []), ("POST", ["uploadId"]))


def _matches(pattern: str, text: str) -> bool:
    return re.fullmatch(pattern, text, re.ASCII) is not None
