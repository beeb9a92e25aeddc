"""A restore of a cluster's own snapshot leaves its ACL tokens as they are."""

import hashlib

import pytest

from nomadpy.feature_state.regions import COPIES
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands as c
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.models.access.acl import OneTimeToken, Token
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import persist
from nomadpy.state.tables import acl


class Cluster:
    def __init__(self, cluster_id="one", log_format=16):
        self.store = StateStore(SCHEMA)
        self.machine = StateMachine(self.store)
        self.run(c.ClusterMetadataSet(cluster_id=cluster_id, log_format=log_format))

    def run(self, command):
        result = self.machine.apply(self.store.index + 1, encode_entry(c.Entry(command=command)))
        assert isinstance(result, c.Applied), result

    def write(self):
        return self.store.transaction(self.store.index + 1, 0)

    def add(self, *names):
        self.run(c.ACLTokenUpsert(tokens=[token(name) for name in names]))

    def delete(self, name):
        with self.write() as tx:
            acl.delete_tokens(tx, [name])

    def save(self):
        return b"".join(persist.write(self.store.snapshot()))

    def restore(self, data):
        self.run(c.RestorePart(restore_id="r", number=0, data=data))
        self.run(c.Restore(restore_id="r", parts=1, sha256=hashlib.sha256(data).hexdigest()))
        return self.store.snapshot()


def token(name):
    return Token(accessor_id=name, secret_id=f"secret-{name}", type="management")


@pytest.mark.parametrize(
    ("log_format", "expected"), [(16, ["kept", "new"]), (15, ["kept", "leaked"])]
)
def test_deleted_tokens_stay_deleted_and_newer_ones_work_once_the_upgrade_is_final(
    log_format, expected
):
    cluster = Cluster(log_format=log_format)
    cluster.add("leaked", "kept")
    link = OneTimeToken(one_time_secret_id="link", accessor_id="leaked", expires_ns=9)
    cluster.run(c.OneTimeTokenUpsert(token=link))
    saved = cluster.save()
    cluster.add("new")
    cluster.delete("leaked")
    state = cluster.restore(saved)
    names = ("kept", "leaked", "new")
    assert [name for name in names if state.acl_token_by_secret(f"secret-{name}")] == expected
    assert bool(list(state.one_time_tokens())) == ("leaked" in expected)


def test_a_new_cluster_takes_the_tokens_of_the_snapshot():
    lost, new = Cluster(), Cluster("two")
    lost.add("admin", "deployer")
    new.add("bootstrap")
    state = new.restore(lost.save())
    assert sorted(row.accessor_id for row in state.acl_tokens()) == ["admin", "deployer"]


def test_a_snapshot_from_before_the_bootstrap_does_not_allow_another():
    cluster = Cluster()
    saved = cluster.save()
    with cluster.write() as tx:
        acl.bootstrap(tx, token("admin"))
    assert cluster.restore(saved).cluster_metadata().acl_bootstrap == 2


def test_tokens_from_another_region_are_still_recorded_as_copies():
    cluster = Cluster()
    old, new = (schema.ACL_TOKENS.name, "old"), (schema.ACL_TOKENS.name, "new")
    with cluster.write() as tx:
        tx.put(COPIES, old, "east")
    saved = cluster.save()
    with cluster.write() as tx:
        tx.delete(COPIES, old)
        tx.put(COPIES, new, "east")
    assert dict(cluster.restore(saved).rows(COPIES).items()) == {new: "east"}
