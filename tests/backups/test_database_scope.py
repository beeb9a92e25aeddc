"""What a database can do in the cluster's storage."""

import contextlib
import posixpath
import random

import pytest

from nomadpy.backups.database_scope import DatabaseScope
from nomadpy.runtime.errors import PermissionDeniedError

SCOPE = DatabaseScope("postgres/red", "db-1")
OWN, NEIGHBOR = (f"postgres/red/backup/{stanza}/backup.info" for stanza in ("db-1", "db-10"))


def test_a_database_reads_another_only_to_restore_from_it():
    SCOPE.check("PUT", OWN, {"partNumber": "1", "uploadId": "a"})
    SCOPE.check("GET", "", {"list-type": "2", "prefix": "postgres/red/"})
    for source in ("db", "db-10"):
        restoring = DatabaseScope("postgres/red", "db-1", source=source)
        restoring.check("GET", NEIGHBOR, {})
        for method, key in (("PUT", NEIGHBOR), ("GET", NEIGHBOR.replace("db-10", "db-x-10"))):
            with pytest.raises(PermissionDeniedError):
                restoring.check(method, key, {})


@pytest.mark.parametrize(
    ("method", "key", "query"),
    [
        ("GET", NEIGHBOR, {}),
        ("PUT", NEIGHBOR, {}),
        ("PUT", OWN, {"acl": ""}),
        ("DELETE", OWN, {"versionId": "1"}),
        ("DELETE", "", {}),
        ("POST", "", {"delete": ""}),
        ("GET", "postgres/red-2/backup", {}),
        ("GET", "postgres/red/../blue", {}),
        ("GET", "", {}),
        ("GET", "", {"prefix": "postgres/red"}),
        ("GET", "", {"prefix": "postgres/red/", "policy": ""}),
    ],
)
def test_other_requests_are_denied(method, key, query):
    with pytest.raises(PermissionDeniedError):
        SCOPE.check(method, key, query)


def test_a_rehearsal_only_reads():
    scope = DatabaseScope("postgres/red", "db-1", read_only=True)
    scope.check("GET", OWN, {})
    for method in ("PUT", "DELETE"):
        with pytest.raises(PermissionDeniedError):
            scope.check(method, OWN, {})


def test_no_stanza_or_path_leads_out_of_the_namespace():
    rng, pieces = random.Random(0), ["/", "/", "..", "..", ".", "a", "%2e", "\\", "<", " "]
    for _ in range(2000):
        stanza, rest = ("".join(rng.choices(pieces, k=rng.randint(1, 4))) for _ in range(2))
        key = f"postgres/red/backup/{stanza}/{rest}"
        with contextlib.suppress(PermissionDeniedError):
            DatabaseScope("postgres/red", stanza).check("PUT", key, {})
            assert posixpath.normpath(key) == key
            assert not set(key) & set("%\\< ")
