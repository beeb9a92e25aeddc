"""A node's secret stops working as a token once a stolen server or snapshot may have exposed it."""

from unittest.mock import Mock

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.cluster.trust import TrustState
from nomadpy.pki.keyring import Keyring
from nomadpy.server.access.identity.authenticate import Authenticator
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from tests.server.cluster.trust.test_joining import bootstrap_ca
from tests.support.server.server_world import running


async def test_only_a_later_ca_rotation_or_server_revocation_invalidates_a_secret():
    async with running() as world:
        before_ca = await world.node("n0")
        await bootstrap_ca(world)
        after_ca = await world.node("n1")
        store = StateStore(SCHEMA)
        store.replace(world.state)
    core = Mock(snapshot=store.snapshot)
    core.clock.now_ns.return_value = 0
    authenticator = Authenticator(core, Mock(), Keyring())
    for trust, expected in [
        (TrustState(), ["n0", "n1"]),
        (TrustState(chain=(b"link to the former CA",)), ["n1"]),
        (TrustState(server_revoked_index=store.index + 1), []),
    ]:
        with store.transaction(store.index + 1) as tx:
            tx.put(schema.TRUST, schema.ONLY, trust)
        principals = [authenticator.look_up(node.node.secret_id) for node in (before_ca, after_ca)]
        assert [principal.name for principal in principals if principal] == expected
