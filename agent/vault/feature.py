"""Register Vault for tasks, and their `secret` blocks."""

from collections.abc import Callable

from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.vault.api_hook import VaultApiHook, VaultListeners
from nomadpy.agent.vault.hooks import AllocVaultHook, VaultHook
from nomadpy.agent.vault.secrets_hook import SecretsHook
from nomadpy.agent.vault.session import SessionParts
from nomadpy.agent.vault.task_vaults import Connect, TaskVaults


def register(
    agent: CoreAgent, connect: Connect | None, listeners: Callable[[], VaultListeners] | None
) -> None:
    """Add the feature to a client. connect: replaces the real connections. listeners: serve the built-in Vault's API."""
    config = agent.config
    templates = agent.templates
    sessions = SessionParts(
        sign=agent.task_credentials.named_identity,
        directories=agent.directories,
        clock=agent.clock,
        entropy=agent.entropy,
        poll_s=config.templates.vault_poll_s,
    )
    vaults = TaskVaults(config.vault, sessions, agent.publish_attributes, connect)
    templates.vault = vaults.reader
    templates.has_builtin_vault = lambda task: bool(vaults.cluster_of(task).builtin)
    agent.extension_points.tasks_at_start["vault"] = vaults.run
    hooks = agent.extension_points.hooks
    hooks.alloc_logins.append(AllocVaultHook(vaults))
    hooks.task_logins.append(VaultHook(vaults))
    if listeners is not None and config.vault:
        hooks.task_logins.append(
            VaultApiHook(
                listeners, vaults, templates, agent.task_credentials, lambda: agent.credentials()[1]
            )
        )
    hooks.task_logins.append(SecretsHook(templates))
