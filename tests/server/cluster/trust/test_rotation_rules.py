"""When a CA rotation may start. tests/simulation has whole rotations."""

import pytest

from nomadpy.models.cluster.trust import AgentCertificate, TlsReport
from nomadpy.rpc.methods import trust
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.server.cluster.trust.agents import Agent
from nomadpy.server.cluster.trust.rotation_rules import check_start
from nomadpy.state.tables.trust import trust_state
from tests.server.cluster.trust.test_joining import bootstrap_ca
from tests.support.server.server_world import running

RENEWS = TlsReport(auto_renew=True)
VERIFIES_USERS = TlsReport(auto_renew=True, verifies_users=True)


@pytest.mark.parametrize(
    ("report", "online", "force", "obstacle"),
    [
        (RENEWS, True, False, ""),
        (None, True, True, "have not reported their certificates"),
        (None, False, False, ""),
        (TlsReport(serial="1"), True, True, "do not renew their own certificates"),
        (TlsReport(serial="1"), False, False, ""),
        (VERIFIES_USERS, True, False, "verify_https_client"),
        (VERIFIES_USERS, True, True, ""),
    ],
)
def test_a_rotation_starts_only_if_it_locks_out_nobody_who_is_online(
    report, online, force, obstacle
):
    certificate = AgentCertificate(id="a", role="client", key="k", keys={}, report=report)
    agents = [Agent("a", "client", "worker", member=True, online=online, certificate=certificate)]
    if obstacle:
        with pytest.raises(ConflictError, match=obstacle):
            check_start(agents, force=force)
    else:
        check_start(agents, force=force)


@pytest.mark.parametrize(
    ("regions", "obstacle"), [(("west",), "federated region"), ((), "have not reported")]
)
async def test_a_rejected_rotation_changes_nothing(regions, obstacle):
    async with running(federated_regions=regions) as world:
        with pytest.raises(NotFoundError):
            await world.write(trust.ROTATE)
        await bootstrap_ca(world)
        with pytest.raises(ConflictError, match=obstacle):
            await world.write(trust.ROTATE)
        assert trust_state(world.state).phase == ""
