"""Namespaces: the spaces that job names live in, and the rules for what runs there."""

from __future__ import annotations

from nomadpy.models.base import Wire, always


class NamespaceCapabilities(Wire, frozen=True, kw_only=True):
    """Task drivers and network modes that jobs may use; without enabled ones all that are not disabled."""

    enabled_task_drivers: list[str] | None = None
    disabled_task_drivers: list[str] | None = None
    enabled_network_modes: list[str] | None = None
    disabled_network_modes: list[str] | None = None


class Places(Wire, frozen=True, kw_only=True):
    """Which of several may be used: default for jobs that name none; allowed and denied are patterns with `*`.

    allowed: None allows all, [] only the default. Of the two only one may be given.
    """

    default: str = ""
    allowed: list[str] | None = None
    denied: list[str] | None = None


class ClaimRules(Wire, frozen=True, kw_only=True):
    """Which ports or host names jobs may claim; an extension of Nomad's namespace.

    allowed: None allows all, [] none. denied wins over allowed. Ports are written `443` or `8000-8999`; host names may contain `*`.
    """

    allowed: list[str] | None = None
    denied: list[str] | None = None


class Namespace(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """hash: base64 of a digest of what an operator wrote. quota: the name of one, "" none.

    vault_configuration and consul_configuration are stored only. port_configuration and host_name_configuration are extensions,
    and are omitted when unset.
    """

    name: str = always(str)
    description: str = always(str)
    quota: str = always(str)
    capabilities: NamespaceCapabilities | None = always(lambda: None)
    node_pool_configuration: Places | None = always(lambda: None)
    vault_configuration: Places | None = always(lambda: None)
    consul_configuration: Places | None = always(lambda: None)
    meta: dict[str, str] | None = always(lambda: None)
    required_extra_claims: dict[str, str] | None = always(lambda: None)
    optional_extra_claims: dict[str, str] | None = always(lambda: None)
    hash: str | None = always(lambda: None)
    create_index: int = always(int)
    modify_index: int = always(int)
    port_configuration: ClaimRules | None = None
    host_name_configuration: ClaimRules | None = None

    @property
    def has_claim_rules(self) -> bool:
        """Whether it uses fields that need log format 10."""
        return self.port_configuration is not None or self.host_name_configuration is not None
