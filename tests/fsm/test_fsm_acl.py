"""Policies, tokens, roles and one-time tokens in the state."""

import pytest

from nomadpy.fsm.commands import (
    ACLBootstrap,
    ACLPolicyDelete,
    ACLPolicyUpsert,
    ACLRoleDelete,
    ACLRoleUpsert,
    ACLTokenDelete,
    ACLTokenUpsert,
    ClusterMetadataSet,
    OneTimeTokenDelete,
    OneTimeTokenUpsert,
)
from nomadpy.models.access.acl import JobACL, OneTimeToken, Policy, Role, RolePolicy, Token
from tests.support.fsm.fsm_samples import SECOND, Machine


@pytest.fixture
def m() -> Machine:
    machine = Machine()
    machine.run(ClusterMetadataSet(cluster_id="cluster"))
    return machine


def token(number: int, **kwargs: object) -> Token:
    return Token(accessor_id=f"t{number}", secret_id=f"s{number}", **kwargs)


def test_a_cluster_is_bootstrapped_once_unless_an_operator_resets_it(m: Machine) -> None:
    m.run(ACLBootstrap(token=token(1, type="management")))
    first = m.index
    rejection = m.apply_rejected(ACLBootstrap(token=token(2, type="management")))
    assert rejection.message == f"ACL bootstrap already done (reset index: {first})"
    m.apply_rejected(ACLBootstrap(token=token(2, type="management"), reset=first - 1))
    m.run(ACLBootstrap(token=token(2, type="management"), reset=first))
    assert [t.accessor_id for t in m.state.acl_tokens()] == ["t1", "t2"]
    m.apply_rejected(ACLBootstrap(token=token(3, type="management"), reset=first))


def test_a_changed_token_keeps_its_secret_and_times(m: Machine) -> None:
    m.run(ACLTokenUpsert(tokens=[token(1, policies=["a"], expires_ns=9, create_time=3)]))
    changed = Token(
        accessor_id="t1",
        secret_id="other",
        type="management",
        create_index=m.index,
        expires_ns=99,
        create_time=99,
    )
    m.run(ACLTokenUpsert(tokens=[changed]))
    now = m.state.acl_token("t1")
    assert now is not None
    assert (now.secret_id, now.expires_ns, now.create_time) == ("s1", 9, 3)
    assert (now.type, now.policies) == ("management", [])
    assert now.modify_index == m.index > now.create_index
    assert m.state.acl_token_by_secret("s1") is now


def test_a_secret_belongs_to_one_token(m: Machine) -> None:
    m.run(ACLTokenUpsert(tokens=[token(1)]))
    m.apply_rejected(ACLTokenUpsert(tokens=[Token(accessor_id="t2", secret_id="s1")]))
    m.apply_rejected(ACLTokenUpsert(tokens=[Token(accessor_id="t1", secret_id="s2")]))
    m.apply_rejected(ACLTokenUpsert(tokens=[token(3), token(4, roles=["none"])]))


def test_deleted_and_expired_tokens_are_gone_with_their_one_time_tokens(m: Machine) -> None:
    past, later = m.now_ns, m.now_ns + 100 * SECOND
    m.run(ACLTokenUpsert(tokens=[token(1, expires_ns=past), token(2, expires_ns=later), token(3)]))
    m.run(
        OneTimeTokenUpsert(
            token=OneTimeToken(one_time_secret_id="o3", accessor_id="t3", expires_ns=later)
        )
    )
    m.run(ACLTokenDelete(accessor_ids=["t1", "t2", "t3", "t9"], only_expired=True))
    assert [t.accessor_id for t in m.state.acl_tokens()] == ["t2", "t3"]
    m.apply_rejected(ACLTokenDelete(accessor_ids=["t2", "t9"]))
    m.run(ACLTokenDelete(accessor_ids=["t3"]))
    assert not list(m.state.one_time_tokens())


def test_a_one_time_token_is_exchanged_once_and_in_time(m: Machine) -> None:
    def one_time(secret: str, seconds: int) -> OneTimeToken:
        ends = m.now_ns + seconds * SECOND
        return OneTimeToken(one_time_secret_id=secret, accessor_id="t1", expires_ns=ends)

    m.apply_rejected(OneTimeTokenUpsert(token=one_time("o1", 100)))
    m.run(ACLTokenUpsert(tokens=[token(1)]))
    m.run(OneTimeTokenUpsert(token=one_time("o1", 100)))
    m.run(OneTimeTokenUpsert(token=one_time("o2", 100)))
    m.apply_rejected(OneTimeTokenDelete(secret_id="o1"))
    assert m.run(OneTimeTokenDelete(secret_id="o2")) == "t1"
    m.apply_rejected(OneTimeTokenDelete(secret_id="o2"))
    m.run(OneTimeTokenUpsert(token=one_time("o3", 1)))
    m.apply_rejected(OneTimeTokenDelete(secret_id="o3"))
    m.run(OneTimeTokenDelete())
    assert not list(m.state.one_time_tokens())


def test_role_needs_existing_policies_and_a_unique_name(m: Machine) -> None:
    reader = Role(id="r1", name="readers", policies=[RolePolicy(name="read")])
    m.apply_rejected(ACLRoleUpsert(roles=[reader]))
    m.run(ACLPolicyUpsert(policies=[Policy(name="read", rules="{}")]))
    m.run(ACLRoleUpsert(roles=[reader]))
    m.apply_rejected(ACLRoleUpsert(roles=[Role(id="r2", name="readers")]))
    m.apply_rejected(ACLRoleUpsert(roles=[Role(id="r3", name="others", create_index=4)]))
    assert m.state.acl_role_by_name("readers") == m.state.acl_role("r1")
    m.run(ACLRoleDelete(ids=["r1"]))
    m.apply_rejected(ACLRoleDelete(ids=["r1"]))


def test_workload_policies_are_found_by_job(m: Machine) -> None:
    bound = JobACL(namespace="default", job_id="web")
    m.run(ACLPolicyUpsert(policies=[Policy(name="a", job_acl=bound), Policy(name="b")]))
    assert [p.name for p in m.state.acl_policies_by_job("default", "web")] == ["a"]
    m.run(ACLPolicyDelete(names=["a", "none"]))
    assert not m.state.acl_policies_by_job("default", "web")


def test_repr_contains_no_secrets() -> None:
    one_time = OneTimeToken(one_time_secret_id="hidden", accessor_id="t1", expires_ns=9)
    assert "hidden" not in repr(one_time) + repr(Token(accessor_id="t1", secret_id="hidden"))
