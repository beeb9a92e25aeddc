"""Decide whether a CA rotation can start, and which agents each phase waits for. Pure.

trust    Agents add the new CA to the ones they trust. Offline agents do not block this phase, because new certificates
         come with a chain to the old CA.
reissue  The new CA signs, and every agent replaces its certificate. This waits for offline agents too, because the
         next phase locks them out.
retire   Agents stop trusting the old CA.
"""

from __future__ import annotations

from nomadpy.models.base import ZERO_TIME
from nomadpy.models.cluster.trust import RotationAgent, RotationStatus, TlsReport, TrustState
from nomadpy.models.gotime import from_ns
from nomadpy.pki.certificate_ids import ca_id
from nomadpy.runtime.errors import ConflictError
from nomadpy.server.trust.agents import Agent, listed
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.trust import is_exposed, trust_state, trusted_cas

_NO_REPORT = TlsReport()


def check_start(agents: list[Agent], *, force: bool) -> None:
    """Raise ConflictError if the rotation would lock out an agent that is online, or users."""
    online = [one for one in agents if one.online]
    if silent := [one for one in online if _report(one) is _NO_REPORT]:
        raise ConflictError(
            f"cannot rotate the CA, because these agents have not reported their certificates: {listed(silent)}. If "
            "they just started, try again in a few seconds. If they run an older release, upgrade them first"
        )
    if manual := [one for one in online if not _report(one).auto_renew]:
        raise ConflictError(
            f"cannot rotate the CA, because these agents do not renew their own certificates: {listed(manual)}. Set "
            "tls { auto_renew = true } on them and restart them"
        )
    if not force and (strict := [one for one in online if _report(one).verifies_users]):
        raise ConflictError(
            f"tls.verify_https_client is set on {listed(strict)}. The rotation would invalidate every user "
            "certificate, and the cluster does not issue new ones. Add a separate CA for user certificates to ca_file "
            "on those agents, then run this again with -force"
        )


def blocking(snapshot: Snapshot, agents: list[Agent]) -> list[Agent]:
    """Return the agents that the current phase waits for."""
    trust, cas = trust_state(snapshot), [ca_id(pem) for pem in trusted_cas(snapshot)]
    online = [one for one in agents if one.online]
    if trust.phase == "trust":
        return [one for one in online if cas[1] not in _report(one).trusted]
    if trust.phase == "reissue":
        return [one for one in _outdated(agents, cas[0]) if _is_awaited(one, trust)]
    if trust.phase == "retire":
        old = ca_id(trust.previous_ca)
        return [one for one in online if old in _report(one).trusted]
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
        agents=sum(one.member for one in agents),
        waiting=[_shown(one) for one in blocking(snapshot, agents)],
        left_behind=[_shown(one) for one in outdated if not one.online],
        exposed=is_exposed(snapshot),
    )


def _outdated(agents: list[Agent], signer: str) -> list[Agent]:
    """Agents without a certificate from `signer`, except for the earlier IDs of a host that has one."""
    current = {
        one.certificate.key for one in agents if one.certificate and _report(one).issuer == signer
    }
    return [
        one
        for one in agents
        if _report(one).issuer != signer
        and (one.online or one.certificate is None or one.certificate.key not in current)
    ]


def _is_awaited(agent: Agent, trust: TrustState) -> bool:
    # Skipping a server that is only restarting would cost the cluster a voter.
    return agent.member and (agent.online or agent.role == "server" or not trust.skip_offline)


def _report(agent: Agent) -> TlsReport:
    return (agent.certificate.report if agent.certificate else None) or _NO_REPORT


def _shown(agent: Agent) -> RotationAgent:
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
