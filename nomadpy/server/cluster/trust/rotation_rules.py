"""Decide whether a CA rotation can start, and which agents each phase waits for. Pure.

trust    Agents add the new CA to the ones they trust. Offline agents do not block this phase, because new certificates
         come with a chain to the old CA.
reissue  The new CA signs, and every agent replaces its certificate. This waits for offline agents too, because the
         next phase locks them out.
retire   Agents stop trusting the old CA.
"""

from nomadpy.models.base import ZERO_TIME
from nomadpy.models.cluster.trust import RotationAgent, RotationStatus, TlsReport, TrustState
from nomadpy.models.gotime import from_ns
from nomadpy.pki.certificate_ids import ca_id
from nomadpy.runtime.errors import ConflictError
from nomadpy.server.cluster.trust.agents import Agent, listed
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.trust import is_exposed, trust_state, trusted_cas

_NO_REPORT = TlsReport()


def check_start(agents: list[Agent], *, force: bool) -> None:
    """Raise ConflictError if the rotation would lock out an agent that is online, or users."""
    online = [agent for agent in agents if agent.online]
    if silent := [agent for agent in online if _report(agent) is _NO_REPORT]:
        raise ConflictError(
            f"cannot rotate the CA, because these agents have not reported their certificates: {listed(silent)}. If "
            "they just started, try again in a few seconds. If they run an older release, upgrade them first"
        )
    if manual := [agent for agent in online if not _report(agent).auto_renew]:
        raise ConflictError(
            f"cannot rotate the CA, because these agents do not renew their own certificates: {listed(manual)}. Set "
            "tls { auto_renew = true } on them and restart them"
        )
    if not force and (strict := [agent for agent in online if _report(agent).verifies_users]):
        raise ConflictError(
            f"tls.verify_https_client is set on {listed(strict)}. The rotation would invalidate every user "
            "certificate, and the cluster does not issue new ones. Add a separate CA for user certificates to ca_file "
            "on those agents, then run this again with -force"
        )


def blocking(snapshot: Snapshot, agents: list[Agent]) -> list[Agent]:
    """Return the agents that the current phase waits for."""
    trust, cas = trust_state(snapshot), [ca_id(pem) for pem in trusted_cas(snapshot)]
    online = [agent for agent in agents if agent.online]
    if trust.phase == "trust":
        return [agent for agent in online if cas[1] not in _report(agent).trusted]
    if trust.phase == "reissue":
        return [agent for agent in _outdated(agents, cas[0]) if _is_awaited(agent, trust)]
    if trust.phase == "retire":
        old = ca_id(trust.previous_ca)
        return [agent for agent in online if old in _report(agent).trusted]
    return []


def status_of(snapshot: Snapshot, agents: list[Agent]) -> RotationStatus:
    """Return the status of a cluster that has its own CA."""
    trust, cas = trust_state(snapshot), trusted_cas(snapshot)
    is_retired = trust.retired_cas and trust.phase in ("", "retire")
    outdated = _outdated(agents, ca_id(cas[0])) if is_retired else []
    return RotationStatus(
        phase=trust.phase,
        fingerprint=ca_id(cas[0]),
        trusted=[pem.decode() for pem in cas],
        retired=[pem.decode() for pem in trust.retired_cas],
        start_time=from_ns(trust.start_time) if trust.start_time else ZERO_TIME,
        finish_time=from_ns(trust.finish_time) if trust.finish_time else ZERO_TIME,
        agents=sum(agent.member for agent in agents),
        waiting=[_agent_status(agent) for agent in blocking(snapshot, agents)],
        left_behind=[_agent_status(agent) for agent in outdated if not agent.online],
        exposed=is_exposed(snapshot),
    )


def _outdated(agents: list[Agent], signer: str) -> list[Agent]:
    """Agents without a certificate from `signer`, except for the earlier IDs of a host that has one."""
    current = {
        agent.certificate.key
        for agent in agents
        if agent.certificate and _report(agent).issuer == signer
    }
    return [
        agent
        for agent in agents
        if _report(agent).issuer != signer
        and (agent.online or agent.certificate is None or agent.certificate.key not in current)
    ]


def _is_awaited(agent: Agent, trust: TrustState) -> bool:
    # Skipping a server that is only restarting would cost the cluster a voter.
    return agent.member and (agent.online or agent.role == "server" or not trust.skip_offline)


def _report(agent: Agent) -> TlsReport:
    return (agent.certificate.report if agent.certificate else None) or _NO_REPORT


def _agent_status(agent: Agent) -> RotationAgent:
    report = _report(agent)
    if not agent.online:
        reason = "offline"
    elif report is _NO_REPORT:
        reason = "has not reported its certificate; it may run an older release"
    elif not report.auto_renew:
        reason = "tls.auto_renew is not set"
    else:
        reason = report.problem or "in progress"
    return RotationAgent(id=agent.id, name=agent.name, role=agent.role, reason=reason)
