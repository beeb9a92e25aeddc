"""Register the integration with an existing Consul."""

from functools import partial
from pathlib import Path

from nomadpy.agent.consul.external import ExternalConsul
from nomadpy.agent.core_agent import CoreAgent


def register(agent: CoreAgent) -> None:
    """Add the feature to a client, if it is configured."""
    config = agent.config
    if config.external_consul is None:
        return
    consul = ExternalConsul(
        config.external_consul,
        agent.task_credentials,
        agent.directories,
        agent.clock,
        agent.entropy,
        state_dir=Path(config.data_dir),
        node_id=lambda: agent.node_id,
        shares_token=config.templates.use_client_consul_token,
        is_running=lambda alloc_id: (
            agent.holds(alloc_id) and not agent.sync.runners[alloc_id].is_terminal
        ),
        publish=partial(agent.publish_attributes, "external consul"),
    )
    agent.services.mirror = consul.registrar
    agent.templates.consul = consul.reader
    points = agent.extension_points
    if consul.hook is not None:
        points.hooks.task_logins.append(consul.hook)
    points.before_fingerprint.append(consul.tokens.load)
    points.tasks_after_registration["consul"] = consul.run
    points.on_close.append(partial(consul.close, deregister=config.destroy_on_exit))
