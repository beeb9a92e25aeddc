"""Commands for external services, nodes and checks. `permitted` lists the service names that the caller was authorized for."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.consul.catalog import CheckStatus, Registration, Removal


class CatalogRegister(Command, frozen=True, kw_only=True, omit_defaults=True, tag=95):
    """Add or update an external node, a service and checks."""

    change: Registration
    permitted: list[str]


class CatalogDeregister(Command, frozen=True, kw_only=True, omit_defaults=True, tag=96):
    """Remove an external node, service or check.

    With `if_critical`, a service is removed only if its check with that ID is still critical.
    """

    change: Removal
    permitted: list[str]
    if_critical: str = ""


class CatalogCheckUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=97):
    """Set the status of a check. `permitted` is None when the leader expires it, or its node reports a result."""

    namespace: str
    node: str
    check_id: str
    status: CheckStatus
    output: str = ""
    permitted: list[str] | None = None
