"""Decide what a revocation request covers, or why it is rejected. Pure."""

from nomadpy.models.cluster.trust import Revocation
from nomadpy.pki.certificate_ids import describe_leaf, parse_serial
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.server.cluster.trust.agents import Agent, listed

MIN_PREFIX = 8
"""Revocation is permanent, so a mistyped name must not match an ID by chance."""


def for_node(
    wanted: str, agents: list[Agent], earlier: list[Revocation], *, region: str, force: bool
) -> list[Revocation]:
    """Return the revocations for a client or server: one for each role and ID that it has had with the same key.

    Raises NotFoundError, InvalidRequestError if `wanted` is ambiguous, ConflictError if its certificate is unknown or
    shared.
    """
    matches = [agent for agent in agents if _matches(wanted, agent.id, agent.name, region)]
    revoked = [
        revocation
        for revocation in earlier
        if revocation.kind != "certificate"
        and _matches(wanted, revocation.id, revocation.name, region)
    ]
    if not matches:
        if revoked:
            return revoked
        raise NotFoundError(
            f'no client or server is named "{wanted[:80]}" or has an ID that starts with it (at least {MIN_PREFIX} '
            "characters); see `nomadpy node status` and `nomadpy server members`"
        )
    if revoked:
        raise InvalidRequestError(
            f'"{wanted}" is already revoked, and {listed(matches)} now has that name. To revoke it too, use its ID'
        )
    for agent in matches:
        if agent.certificate is None:
            raise ConflictError(
                f"the certificate of {agent} is not on record. If it just joined, try again in a few seconds. Otherwise it "
                "has not connected over TLS since the upgrade. Remove it from the cluster, then revoke its certificate with `nomadpy cluster revoke "
                "-cert FILE` or lock it out with `nomadpy cluster rotate-ca`"
            )
    if len({_key(agent) for agent in matches}) > 1:
        raise InvalidRequestError(
            f'"{wanted}" matches several agents: {listed(matches)}. Use an ID'
        )
    keys = {key for agent in matches if agent.certificate for key in agent.certificate.keys}
    users = [agent for agent in agents if _key(agent) in keys]
    if not force:
        _reject_shared(matches, users)
    return [_revocation(agent) for agent in users]


def for_certificate(pem: str, serial: str, agents: list[Agent]) -> Revocation:
    """Return the revocation of a user certificate. Raises InvalidRequestError, ConflictError if an agent uses it."""
    if pem:
        ids, name = describe_leaf(pem.encode(errors="replace"))
        revocation = Revocation(
            id=ids.serial, kind="certificate", name=name, keys=(ids.key,), serial=ids.serial
        )
    else:
        serial = parse_serial(serial)
        revocation = Revocation(id=serial, kind="certificate", serial=serial)
    users = [
        agent
        for agent in agents
        if agent.member and (_key(agent) in revocation.keys or _serial(agent) == revocation.serial)
    ]
    if users:
        _reject_shared(users[:1], users)
        raise ConflictError(
            f"this is the certificate of {users[0]}. Revoke it with `nomadpy node revoke {users[0].id[:8]}`, which "
            "also removes the agent from the cluster"
        )
    return revocation


def _reject_shared(targets: list[Agent], users: list[Agent]) -> None:
    """Raise ConflictError unless all `users` of a key are one host, now or before it lost its data directory."""
    members = [agent for agent in users if agent.member]
    online_roles = [agent.role for agent in members if agent.online]
    names = {agent.name for agent in (*targets, *members)}
    if len(names) == 1 and len(online_roles) == len(set(online_roles)):
        return
    raise ConflictError(
        f"this certificate is shared by {listed([agent for agent in users if agent.member or agent in targets])}. The cluster "
        "cannot tell the holders of one private key apart, so revoking it would lock all of them out. Give the others "
        "certificates of their own (`nomadpy tls cert create`, then send SIGHUP) and try again, or revoke them all "
        "with `nomadpy node revoke -force NODE`"
    )


def _matches(prefix: str, agent_id: str, name: str, region: str) -> bool:
    by_id = len(prefix) >= MIN_PREFIX and agent_id.startswith(prefix.lower())
    return by_id or prefix in (name, f"{name}.{region}")


def _key(agent: Agent) -> str:
    return agent.certificate.key if agent.certificate else ""


def _serial(agent: Agent) -> str:
    return agent.certificate.report.serial if agent.certificate and agent.certificate.report else ""


def _revocation(agent: Agent) -> Revocation:
    row = agent.certificate
    assert row is not None
    # The agent reports its serial number itself and could name another's, so only its keys are enforced.
    return Revocation(id=row.id, kind=row.role, name=agent.name, keys=tuple(sorted(row.keys)))
