"""What every kind of declared object has in common."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, ClassVar, NamedTuple

import msgspec

from nomadpy.acl.principal import Principal
from nomadpy.feature_state.auth_methods import acl_binding_rules
from nomadpy.fsm.conditions import modify_index
from nomadpy.models.access.auth_method import BindingRule
from nomadpy.models.cluster.directory import (
    DeclaredObject,
)
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.applications.backups.secrets import Secrets, load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.organizations.job_policies.enforcement import Enforcement
from nomadpy.server.storage.backup_policy import policy_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS

Spec = dict[str, Any]
Path = tuple[str, ...]


class View(NamedTuple):
    """What one plan reads from."""

    state: Snapshot
    services: Services
    enforcement: Enforcement
    notifier: Notifier
    caller: Principal
    declared: Sequence[DeclaredObject]

    @property
    def settings_store(self) -> SettingsStore:
        """Decrypts the cluster's settings."""
        return SettingsStore(self.services.core, self.services.keyring)

    @property
    def backup_secrets(self) -> Secrets | None:
        """The secrets of the backup policy, if there is one."""
        has_policy = policy_of(self.state).url
        return load_secrets(self.settings_store, self.state) if has_policy else None


class Kind[T: msgspec.Struct]:
    """One kind of object, in one state."""

    name: ClassVar[str]
    row_type: type[T]
    secrets: ClassVar[Sequence[Path]] = ()

    def __init__(self, view: View) -> None:
        self.view = view
        self.state = view.state

    @cached_property
    def rows(self) -> dict[str, T]:
        """The stored objects by name, with their secrets."""
        return dict(self.read())

    @cached_property
    def declared_names(self) -> list[str]:
        """The names that the directory declares."""
        return [row.name for row in self.view.declared if row.kind == self.name]

    def read(self) -> Iterable[tuple[str, T]]:
        """Yield each stored object with its name."""
        raise NotImplementedError

    async def checked(self, name: str, row: T, stored: T | None) -> T:
        """Return an object as it would be stored. Raises InvalidRequestError or ValidationError.

        A secret is HIDDEN if it is neither given nor stored.
        """
        raise NotImplementedError

    def secret_paths(self, _spec: Spec) -> Sequence[Path]:
        """Return where an object can have secrets."""
        return self.secrets

    def identity(self, name: str) -> str:
        """See StoredObject."""
        return str(getattr(self.rows[name], "create_index", ""))

    def modify_index(self, name: str) -> int:
        """See StoredObject."""
        return modify_index(self.rows[name])

    def keep_reason(self, _name: str) -> str:
        """See StoredObject."""
        return ""

    def reject(self, problems: Iterable[str]) -> None:
        """Raise InvalidRequestError if there are problems."""
        if text := "; ".join(problems):
            raise InvalidRequestError(text)


class AccessKind[T: msgspec.Struct](Kind[T]):
    """A kind that exists only if ACLs are enabled."""

    def reject(self, problems: Iterable[str]) -> None:
        if not self.view.services.core.settings.acl_enabled:
            problems = ["ACLs are disabled; set acl { enabled = true } on each server"]
        super().reject(problems)

    @cached_property
    def own_rules(self) -> list[BindingRule]:
        """The rules that may have issued the caller's token, which does not record its rule.

        Only a management token can prune, and a token from a login always expires.
        """
        token = self.view.caller.token
        if token is None or not token.expires_ns or not self.view.caller.rights.management:
            return []
        return [rule for rule in acl_binding_rules(self.state) if rule.bind_type == "management"]


class SettingsKind[T: msgspec.Struct](Kind[T]):
    """A kind that is stored among the cluster's settings, which have one index."""

    def modify_index(self, _name: str) -> int:
        return self.state.table_index(CLUSTER_SETTINGS.name)
