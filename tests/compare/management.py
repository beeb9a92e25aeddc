"""Bootstrap ACLs once for the probes that share an agent."""

import threading

from tests.compare.agent import Agent

_LOCK = threading.Lock()


def management(agent: Agent) -> Agent:
    """Return the agent, which from now on sends a management token."""
    with _LOCK:
        agent.token = agent.token or agent.call("/v1/acl/bootstrap", {})["SecretID"]
    return agent
