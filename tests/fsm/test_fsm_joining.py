"""Admission by join token, and protection against replacing the node CA by accident."""

import hashlib

import msgspec
import pytest

from nomadpy.fsm import commands as c
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.joining import JoinToken
from nomadpy.runtime.errors import ConflictError, NotFoundError, PermissionDeniedError
from nomadpy.state.persistence import persist
from nomadpy.state.tables import joining
from tests.support.fsm.fsm_samples import SECOND, START_NS, Machine


def token(**kwargs: object) -> JoinToken:
    fields: dict[str, object] = {
        "id": "j1",
        "role": "client",
        "secret_hash": "digest",
        "expires_ns": START_NS + 60 * SECOND,
    }
    return JoinToken(**{**fields, **kwargs})  # type: ignore[arg-type]


def ca_root_key(certificate: bytes = b"one", **kwargs: bytes) -> RootKey:
    return RootKey(key_id="a1", ca_certificate_pem=certificate, **kwargs)


def joined(m: Machine, machine: str = "m1", role: str = "client") -> str:
    """Return "" if the machine was admitted, or the rejection reason."""
    result = m.try_run(c.JoinTokenUse(id="j1", role=role, machine=machine))  # type: ignore[arg-type]
    if isinstance(result, c.Applied):
        return ""
    assert isinstance(result, PermissionDeniedError)
    return result.message


def test_token_admits_any_number_of_machines_until_it_expires() -> None:
    m = Machine()
    m.run(c.JoinTokenUpsert(token=token(expires_ns=START_NS + 4 * SECOND)))
    assert [joined(m), joined(m, "m2")] == ["", ""]
    assert m.state.join_token("j1").joined == 2  # type: ignore[union-attr]
    assert "expired" in joined(m)


def test_limited_token_readmits_only_the_same_machine() -> None:
    m = Machine()
    m.run(c.JoinTokenUpsert(token=token(uses=1)))
    assert [joined(m), joined(m)] == ["", ""]
    assert "reached its limit of 1 host" in joined(m, "m2")


@pytest.mark.parametrize(
    ("role", "requested", "rejected"),
    [("client", "client", False), ("client", "server", True), ("server", "client", False), ("server", "server", False)],
)  # fmt: skip
def test_only_a_server_token_admits_a_server(role: str, requested: str, rejected: bool) -> None:
    m = Machine()
    m.run(c.JoinTokenUpsert(token=token(role=role)))
    assert bool(joined(m, role=requested)) == rejected


def test_deleted_token_is_rejected() -> None:
    m = Machine()
    m.run(c.JoinTokenUpsert(token=token()))
    m.run(c.JoinTokenDelete(id="j1"))
    assert "deleted" in joined(m)
    assert isinstance(m.apply_rejected(c.JoinTokenDelete(id="j1")), NotFoundError)


def test_only_expired_tokens_are_collected() -> None:
    m = Machine()
    m.run(c.JoinTokenUpsert(token=token(expires_ns=START_NS)))
    m.run(c.JoinTokenUpsert(token=token(id="j2")))
    m.run(c.JoinTokenDelete())
    assert [token.id for token in m.state.join_tokens()] == ["j2"]


def test_token_ids_are_unique_and_the_count_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "MAX_TOKENS", 2)
    m = Machine()
    m.run(c.JoinTokenUpsert(token=token()))
    assert isinstance(
        m.apply_rejected(c.JoinTokenUpsert(token=token(role="server"))), ConflictError
    )
    m.run(c.JoinTokenUpsert(token=token(id="j2")))
    assert "Delete some" in m.apply_rejected(c.JoinTokenUpsert(token=token(id="j3"))).message


def test_ca_can_be_rewrapped_but_not_replaced() -> None:
    m = Machine()
    m.run(c.NodeAuthoritySet(authority=ca_root_key()))
    m.run(c.NodeAuthoritySet(authority=ca_root_key(ca_key_pem=b"wrapped")))
    assert isinstance(
        m.apply_rejected(c.NodeAuthoritySet(authority=ca_root_key(b"other"))), ConflictError
    )
    ca = m.state.node_authority()
    assert ca is not None
    assert (ca.ca_key_pem, ca.create_index, ca.modify_index) == (b"wrapped", 1, 2)


def test_a_restore_keeps_the_ca_and_the_tokens_of_the_running_cluster() -> None:
    other = Machine()
    other.run(c.NodeAuthoritySet(authority=ca_root_key(b"other")))
    other.run(c.JoinTokenUpsert(token=token(id="deleted since")))
    data = b"".join(persist.write(other.state))
    m = Machine()
    m.run(c.NodeAuthoritySet(authority=ca_root_key()))
    m.run(c.JoinTokenUpsert(token=token()))
    m.run(c.RestorePart(restore_id="r1", number=0, data=data))
    m.run(c.Restore(restore_id="r1", parts=1, sha256=hashlib.sha256(data).hexdigest()))
    assert m.state.node_authority().ca_certificate_pem == b"one"  # type: ignore[union-attr]
    assert [token.id for token in m.state.join_tokens()] == ["j1"]


def test_logged_token_omits_the_digest() -> None:
    assert "digest" not in repr(msgspec.structs.replace(token(), joined=3))
