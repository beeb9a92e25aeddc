"""What a database can do with the cluster's storage credential."""

import contextlib
import posixpath
import random

import pytest
from msgspec.structs import replace

from nomadpy.agent.backups.relay_scope import DeniedError, Scope
from nomadpy.models.cluster.backup_calls import RelayGrant
from nomadpy.models.cluster.backups import Storage

GRANT = RelayGrant(storage=Storage(url="s3://acme"), repositories="postgres/red", tls_pem="")
SCOPE = Scope(GRANT, "db-1")
OWN, NEIGHBOR = (f"postgres/red/backup/{stanza}/backup.info" for stanza in ("db-1", "db-10"))


def test_a_database_writes_its_own_backups_and_reads_those_of_its_namespace():
    assert SCOPE.key("PUT", f"/acme/{OWN}", {"partNumber": "1", "uploadId": "a"}) == OWN
    assert SCOPE.key("GET", f"/acme/{NEIGHBOR}", {}) == NEIGHBOR
    assert SCOPE.key("GET", "/acme/", {"list-type": "2", "prefix": "postgres/red/"}) == ""


@pytest.mark.parametrize(
    ("method", "path", "query"),
    [
        ("PUT", f"/acme/{NEIGHBOR}", {}),
        ("PUT", f"/other/{OWN}", {}),
        ("PUT", f"/acme/{OWN}", {"acl": ""}),
        ("DELETE", f"/acme/{OWN}", {"versionId": "1"}),
        ("DELETE", "/acme/", {}),
        ("GET", "/acme/postgres/red-2/backup", {}),
        ("GET", "/acme/postgres/red/../blue", {}),
        ("GET", "/acme/", {}),
        ("GET", "/acme/", {"prefix": "postgres/red"}),
        ("GET", "/acme/", {"prefix": "postgres/red/", "policy": ""}),
    ],
)
def test_other_requests_are_denied(method, path, query):
    with pytest.raises(DeniedError):
        SCOPE.key(method, path, query)


def test_a_bulk_deletion_forwards_only_checked_keys():
    with pytest.raises(DeniedError):
        SCOPE.deletion(f"<Key>{OWN}</Key><Key>{NEIGHBOR}</Key>".encode())
    assert b"db-10" not in SCOPE.deletion(f"<Key>{OWN}</Key><Key >{NEIGHBOR}</Key>".encode())


def test_a_rehearsal_only_reads():
    scope = Scope(replace(GRANT, read_only=True), "db-1")
    assert scope.key("GET", f"/acme/{OWN}", {})
    with pytest.raises(DeniedError):
        scope.key("PUT", f"/acme/{OWN}", {})
    with pytest.raises(DeniedError):
        scope.deletion(f"<Key>{OWN}</Key>".encode())


def test_no_stanza_or_path_leads_out_of_the_namespace():
    rng, pieces = random.Random(0), ["/", "/", "..", "..", ".", "a", "%2e", "\\", "<", " "]
    for _ in range(2000):
        stanza, rest = ("".join(rng.choices(pieces, k=rng.randint(1, 4))) for _ in range(2))
        with contextlib.suppress(DeniedError):
            key = Scope(GRANT, stanza).key("PUT", f"/acme/postgres/red/backup/{stanza}/{rest}", {})
            assert posixpath.normpath(key) == key
            assert not set(key) & set("%\\< ")
