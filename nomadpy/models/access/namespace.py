"""Namespaces and their rules."""

from msgspec.structs import replace

from nomadpy.models.base import Wire, always
from nomadpy.models.envelope import DEFAULT_NAMESPACE

EVERYONE = "*"
"""In `Namespace.shared_with`: every namespace, including those created later."""

DEFAULT_MAX_PROCESSES = 4096


class NamespaceCapabilities(Wire, frozen=True, kw_only=True):
    """The task drivers and network modes that jobs can use. An empty enabled list allows everything that is not disabled."""

    enabled_task_drivers: list[str] | None = None
    disabled_task_drivers: list[str] | None = None
    enabled_network_modes: list[str] | None = None
    disabled_network_modes: list[str] | None = None


class Places(Wire, frozen=True, kw_only=True):
    """A default for jobs that do not specify one, and either `allowed` or `denied` glob patterns.

    An `allowed` of None allows everything, and [] allows only the default.
    """

    default: str = ""
    allowed: list[str] | None = None
    denied: list[str] | None = None


class ClaimRules(Wire, frozen=True, kw_only=True):
    """The ports or host names that jobs may claim. This is an extension to Nomad.

    An `allowed` of None allows everything, and [] allows nothing. `denied` takes precedence. Ports are written as `443`
    or `8000-8999`, and host names may contain `*`.
    """

    allowed: list[str] | None = None
    denied: list[str] | None = None


class Team(Wire, frozen=True, kw_only=True):
    """Separates a namespace's jobs from the hosts and from other teams. This is an extension to Nomad.

    An update that omits it keeps it, and `enabled = false` removes it. `max_processes` is per task, and includes threads.
    """

    enabled: bool = True
    max_processes: int = DEFAULT_MAX_PROCESSES


class Namespace(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A namespace. `hash` is a base64 digest of the operator's input, and `quota` is a quota name or "".

    The Vault and Consul configurations are stored but unused. The port and host name configurations and `shared_with` are
    extensions, and are omitted when unset. `shared_with` lists the namespaces that can resolve this one's Consul service names
    and read its KV keys. `history_start` is also an extension: only management tokens see usage and volume backups from before
    that time, in Unix nanoseconds. Servers set it, and writing 0 clears it.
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
    shared_with: list[str] | None = None
    history_start: int | None = None
    team: Team | None = None

    @property
    def allows_host_mode(self) -> bool:
        """Whether its tasks may use the host's network."""
        rules = self.capabilities or NamespaceCapabilities()
        is_enabled = "host" in (rules.enabled_network_modes or ("host",))
        return (
            self.team is None and is_enabled and "host" not in (rules.disabled_network_modes or ())
        )

    def isolated(self) -> Namespace:
        """Return it with the network modes that it has while namespaces are isolated. Returns itself if it keeps its own."""
        rules = self.capabilities or NamespaceCapabilities()
        if self.name == DEFAULT_NAMESPACE or self.team or rules.enabled_network_modes:
            return self
        return replace(self, capabilities=replace(rules, enabled_network_modes=["bridge", "none"]))
