"""Access that ended after a snapshot stays ended when `cluster restore` uses that snapshot."""

import asyncio
import io
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from nomadpy.backups import access_record, layout, retirement
from nomadpy.backups.access_record import AccessRecord
from nomadpy.backups.encryption import BackupKeys
from nomadpy.backups.keys import first_keys, next_keys
from nomadpy.backups.s3 import backup_name
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.access.acl import Token
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.backups import RecoveryFile, Storage
from nomadpy.models.cluster.trust import Revocation
from nomadpy.models.gotime import from_ns
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.restore.ended_access import apply_record
from nomadpy.restore.plan import plan_cluster
from nomadpy.rpc.methods import acl as acl_methods
from nomadpy.rpc.methods import backups
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.backups.access_recorder import access_of
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from nomadpy.state.tables import acl, trust
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.server.acl_world import managed
from tests.support.server.backup_policy import SimulatedBucket, enable


class Original:
    """A cluster with the tokens "admin", "ci" and "leaked". Its log index is also its time in seconds."""

    def __init__(self):
        self.store = StateStore(SCHEMA)
        self.replace_ca()
        self.add("admin", type="management")
        self.add("ci", policies=["deploy", "read"])
        self.add("leaked", type="management")

    def write(self):
        return self.store.transaction(self.store.index + 1, (self.store.index + 1) * SECOND)

    def replace_ca(self):
        with self.write() as tx:
            ca = RootKey(key_id="ca", ca_certificate_pem=create_ca(now_ns=time.time_ns())[0])
            tx.put(schema.NODE_AUTHORITY, schema.ONLY, ca)

    def add(self, name, **fields):
        with self.write() as tx:
            token = Token(
                accessor_id=name, secret_id=f"secret-{name}", create_time=tx.now_ns, **fields
            )
            acl.upsert_tokens(tx, [token])

    def end_access(self):
        with self.write() as tx:
            acl.delete_tokens(tx, ["leaked"])
            trust.revoke(tx, [Revocation(id="node", kind="client", name="stolen", keys=("key",))])

    def record(self):
        state = self.store.snapshot()
        return AccessRecord(
            index=state.index, time_ns=state.index * SECOND, access=access_of(state)
        )


def tokens(state):
    return {token.accessor_id for token in state.acl_tokens() if token.name != "Cluster restore"}


def test_a_token_keeps_only_the_rights_that_it_had_both_times():
    cluster = Original()
    saved = cluster.store.snapshot()
    with cluster.write() as tx:
        demoted = replace(tx.acl_token("admin"), type="client", policies=["read"])
        acl.upsert_tokens(tx, [demoted, replace(tx.acl_token("ci"), policies=["read", "more"])])
    state = apply_record(saved, cluster.record(), 0).state
    for name in ("admin", "ci"):
        token = state.acl_token_by_secret(f"secret-{name}")
        assert (token.type, token.policies) == ("client", ["read"])


def test_a_record_that_is_older_than_the_snapshot_removes_no_newer_token():
    cluster = Original()
    record = cluster.record()
    cluster.add("new")
    ended = apply_record(cluster.store.snapshot(), record, 0)
    assert (tokens(ended.state), ended.notes) == ({"admin", "ci", "leaked", "new"}, [])


def test_a_record_from_a_restored_cluster_applies_although_its_index_is_lower():
    cluster = Original()
    saved = cluster.store.snapshot()
    cluster.end_access()
    state = apply_record(saved, replace(cluster.record(), index=1), 0).state
    assert tokens(state) == {"admin", "ci"}


def test_a_ca_that_was_replaced_after_the_snapshot_admits_only_known_agents():
    cluster = Original()
    saved = cluster.store.snapshot()
    assert trust.bundle_of(apply_record(saved, cluster.record(), 0).state).client_keys is None
    cluster.replace_ca()
    ended = apply_record(saved, cluster.record(), 0)
    assert trust.bundle_of(ended.state).client_keys == frozenset()
    assert "rotate-credentials" in ended.notes[0]


async def test_the_leader_records_a_deletion_within_seconds_even_while_backups_are_paused(
    monkeypatch,
):
    bucket = SimulatedBucket(monkeypatch)
    async with managed() as admin:
        world, records = admin.world, bucket.access_records
        await admin.policy("read")
        first, second, third = [(await admin.token("read"))["AccessorID"] for _ in range(3)]
        await enable(world, admin.secret)
        await world.until(lambda: records and first in records[-1].access.tokens, "a record")
        await admin.write_by_id(backups.DISABLE)
        await admin.write_by_id(acl_methods.DELETE_TOKEN, first)
        await world.until(lambda: first not in records[-1].access.tokens, "the deletion", seconds=3)
        assert admin.secret not in repr(records)

        bucket.is_down = True
        await admin.write_by_id(acl_methods.DELETE_TOKEN, second)
        await asyncio.sleep(30)
        bucket.is_down = False
        await world.until(lambda: second not in records[-1].access.tokens, "the retry", seconds=15)

        ((peer, _),) = world.leader.server.core.raft.peers()
        bucket.markers.add(retirement.server_marker(peer.id))
        await admin.write_by_id(acl_methods.DELETE_TOKEN, third)
        await asyncio.sleep(30)
        assert third in records[-1].access.tokens, (
            "a host that was left behind overwrote the record"
        )


@pytest.fixture(scope="module")
def s3():
    with s3_server() as server:
        yield server


def upload(recovery, state):
    plain, encrypted = io.BytesIO(), io.BytesIO()
    meta = archive.Meta(id="test", index=state.index, term=1, created=from_ns(state.index * SECOND))
    archive.write(plain, meta, persist.write(state))
    BackupKeys(Path("key"), recovery.keys.state_key).encrypt(
        io.BytesIO(plain.getvalue()), encrypted
    )
    name = backup_name("nomad", state.index * SECOND, state.index, recovery.cluster_id)
    layout.open_bucket(recovery.storage).upload(f"state/{name}", encrypted)


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize(
    ("evidence", "expected", "is_revoked"),
    [
        ("none", {"admin", "ci", "leaked"}, False),
        ("record", {"admin", "ci"}, True),
        ("later snapshot", {"admin", "ci"}, True),
        ("unreadable record", set(), False),
    ],
)
def test_a_restore_applies_the_latest_evidence_in_the_bucket(s3, evidence, expected, is_revoked):
    storage = Storage(
        url=f"s3://{s3.new_bucket()}",
        endpoint=s3.endpoint,
        access_key_id=ACCESS_KEY,
        secret_access_key=SECRET_KEY,
    )
    recovery = RecoveryFile(
        cluster_id="0123abcd", storage=storage, keys=first_keys(SystemEntropy())
    )
    cluster = Original()
    upload(recovery, saved := cluster.store.snapshot())
    cluster.end_access()
    if evidence == "later snapshot":
        upload(recovery, cluster.store.snapshot())
    elif evidence != "none":
        keys = (
            recovery.keys if evidence == "record" else next_keys([recovery.keys], SystemEntropy())
        )
        access_record.write(storage, recovery.cluster_id, keys, cluster.record())
    warnings, until_ns = [], saved.index * SECOND if evidence == "later snapshot" else 0
    _, data = plan_cluster(recovery, is_rehearsal=False, until_ns=until_ns, warn=warnings.append)
    state = archive.state_of(archive.read(io.BytesIO(data), SCHEMA))
    assert tokens(state) == expected
    assert [token.type for token in state.acl_tokens() if token.accessor_id not in expected] == [
        "management"
    ]
    assert trust.is_key_revoked(state, "key") == is_revoked
    assert bool(warnings) == (evidence != "none")
