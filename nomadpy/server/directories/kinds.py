"""The kinds of objects that a directory can declare: how each is read and checked, and when it must not be pruned.

Each check calls the function that the kind's own write calls, so a plan and a write agree.
"""

import re
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.config.integrations import cluster_settings as setting_rules
from nomadpy.feature_state.alerts import ALERT_CHANNELS
from nomadpy.feature_state.auth_methods import acl_auth_methods, acl_binding_rules
from nomadpy.feature_state.images import in_namespace
from nomadpy.feature_state.job_policies import policies_by_prefix
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.fsm.conditions import modify_index
from nomadpy.models.access.acl import Policy, Role, RolePolicy
from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.alerts import RUNS_CHANNEL, AlertChannelSpec
from nomadpy.models.cluster.backups import BackupChange
from nomadpy.models.cluster.directory import (
    HIDDEN,
    BackupSpec,
    ItemsSpec,
    SettingSpec,
)
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.models.network.perimeter import TRUSTED_SETTING
from nomadpy.models.nodes.node import NodePool
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.server.access.access_control.policies import check_policy
from nomadpy.server.access.access_control.roles import check_role
from nomadpy.server.access.namespaces.endpoints import check_namespace
from nomadpy.server.access.namespaces.quotas import checked_quota
from nomadpy.server.access.variables.endpoints import MAX_BYTES, path_error
from nomadpy.server.access.variables.stored_items import stored_items
from nomadpy.server.alerts.channel_rules import classify
from nomadpy.server.applications.backups.enabling import check_change
from nomadpy.server.cluster.cluster_settings.endpoints import setting_errors
from nomadpy.server.cluster.nodes.pools import checked_pool
from nomadpy.server.directories.base import AccessKind, Kind, Path, SettingsKind, Spec
from nomadpy.server.organizations.job_policies.endpoints import checked_job_policy
from nomadpy.server.organizations.login.auth_methods import checked_method
from nomadpy.server.organizations.login.method_rules import rule_errors, with_defaults
from nomadpy.server.storage.backup_policy import policy_of
from nomadpy.server.workloads.runs.notices import target_of
from nomadpy.state.engine.table import values
from nomadpy.state.schema import BUILT_IN_POOLS, CLUSTER_SETTINGS, RUN_BLOBS, RUN_SEGMENTS, RUNS
from nomadpy.state.tables.namespaces import left_in

_DATABASE_PATH = re.compile(r"nomad/jobs/([a-z0-9-]+)/postgres")
_DATABASE_SETTINGS = """id state history members replication image built_image base_image packages cpu memory_mb node_pool
    backup retention_days s3_endpoint""".split()
"""The items of a database's variable that are not secret."""
_OWN_ACCESS = "your own login may depend on it"


class NodePools(Kind[NodePool]):
    name = "node_pool"
    row_type = NodePool

    def read(self) -> Iterable[tuple[str, NodePool]]:
        pools = self.state.node_pools()
        return ((pool.name, pool) for pool in pools if pool.name not in BUILT_IN_POOLS)

    async def checked(self, _name: str, row: NodePool, _stored: NodePool | None) -> NodePool:
        return checked_pool(row)

    def keep_reason(self, name: str) -> str:
        has_jobs = any(job.status != "dead" for job in self.state.jobs_by_pool(name))
        return "it has nodes or jobs" if has_jobs or self.state.nodes_by_pool(name) else ""


class Quotas(Kind[QuotaSpec]):
    name = "quota"
    row_type = QuotaSpec

    def read(self) -> Iterable[tuple[str, QuotaSpec]]:
        return ((quota.name, quota) for quota in self.state.quotas())

    async def checked(self, _name: str, row: QuotaSpec, _stored: QuotaSpec | None) -> QuotaSpec:
        return checked_quota(row, self.view.services.core.settings)


class Namespaces(Kind[Namespace]):
    name = "namespace"
    row_type = Namespace

    def read(self) -> Iterable[tuple[str, Namespace]]:
        return ((namespace.name, namespace) for namespace in self.state.namespaces())

    async def checked(self, _name: str, row: Namespace, stored: Namespace | None) -> Namespace:
        check_namespace(row, stored)
        return replace(row, team=row.team if row.team and row.team.enabled else None)

    def keep_reason(self, name: str) -> str:
        state = self.state
        if reasons := left_in(state, name):
            return f"it {reasons[0].removesuffix(' in regions')}"
        # The servers would delete these along with the namespace.
        contents = {
            "stopped jobs": any(True for _ in state.jobs(name)),
            "images": any(True for _ in in_namespace(state, name)),
            "certificates": state.rows(WEB_CERTIFICATES).count("namespace", name),
            "the results of runs": state.rows(RUN_SEGMENTS).count("namespace", name)
            or any(row.run.namespace == name for row in values(state.rows(RUNS))),
            "the files of runs": any(
                row.namespace == name for row in values(state.rows(RUN_BLOBS))
            ),
        }
        return next((f"it has {what}" for what, is_present in contents.items() if is_present), "")


class Policies(AccessKind[Policy]):
    name = "policy"
    row_type = Policy

    def read(self) -> Iterable[tuple[str, Policy]]:
        return ((policy.name, policy) for policy in self.state.acl_policies())

    async def checked(self, _name: str, row: Policy, stored: Policy | None) -> Policy:
        self.reject(check_policy(row, stored))
        return row


class Roles(AccessKind[Role]):
    name = "role"
    row_type = Role

    def read(self) -> Iterable[tuple[str, Role]]:
        return ((role.name, _in_order(role)) for role in self.state.acl_roles())

    async def checked(self, _name: str, row: Role, _stored: Role | None) -> Role:
        self.reject(check_role(row))
        return _in_order(row)


def _in_order(role: Role) -> Role:
    names = sorted({link.name for link in role.policies or ()})
    return replace(role, policies=[RolePolicy(name=name) for name in names])


class AuthMethods(AccessKind[AuthMethod]):
    name = "auth_method"
    row_type = AuthMethod
    secrets = (
        ("Config", "OIDCClientSecret"),
        ("Config", "OIDCClientAssertion", "PrivateKey", "PemKey"),
    )

    def read(self) -> Iterable[tuple[str, AuthMethod]]:
        return ((method.name, method) for method in acl_auth_methods(self.state))

    async def checked(self, _name: str, row: AuthMethod, _stored: AuthMethod | None) -> AuthMethod:
        self.reject(())
        assertion = row.config and row.config.oidc_client_assertion
        if assertion and assertion.private_key and assertion.private_key.pem_key == HIDDEN:
            return with_defaults(row)  # The plan that precedes the write has the key.
        return checked_method(row, self.view.services.core.settings)

    def keep_reason(self, name: str) -> str:
        return _OWN_ACCESS if any(rule.auth_method == name for rule in self.own_rules) else ""


class BindingRules(AccessKind[BindingRule]):
    name = "binding_rule"
    row_type = BindingRule

    def read(self) -> Iterable[tuple[str, BindingRule]]:
        return ((rule.id, rule) for rule in acl_binding_rules(self.state))

    async def checked(self, _name: str, row: BindingRule, _: BindingRule | None) -> BindingRule:
        self.reject(rule_errors(row))
        return row

    def keep_reason(self, name: str) -> str:
        return _OWN_ACCESS if self.rows[name] in self.own_rules else ""


class AdmissionPolicies(Kind[SentinelPolicy]):
    name = "admission_policy"
    row_type = SentinelPolicy

    def read(self) -> Iterable[tuple[str, SentinelPolicy]]:
        return ((policy.name, policy) for policy in policies_by_prefix(self.state))

    async def checked(
        self, _name: str, row: SentinelPolicy, _stored: SentinelPolicy | None
    ) -> SentinelPolicy:
        return await checked_job_policy(row, self.view.enforcement)


class AlertChannels(Kind[AlertChannelSpec]):
    name = "alert_channel"
    row_type = AlertChannelSpec
    secrets = (("URL",), ("Secret",))

    def read(self) -> Iterable[tuple[str, AlertChannelSpec]]:
        for row in values(self.state.rows(ALERT_CHANNELS)):
            url, _, secret = self.view.notifier.target(row).partition(" ")
            spec = AlertChannelSpec(
                name=row.name, url=url, type=row.type, min_severity=row.min_severity, secret=secret
            )
            yield f"{row.namespace}/{row.name}", spec

    async def checked(
        self, name: str, row: AlertChannelSpec, _stored: AlertChannelSpec | None
    ) -> AlertChannelSpec:
        has_url = row.url != HIDDEN
        spec = row if has_url else replace(row, url="https://example.org")
        channel_type, _ = classify(spec, restricted=False)
        if channel_type == RUNS_CHANNEL and name.startswith(f"{ALL_NAMESPACES}/"):
            self.reject(["a runs channel needs the namespace of its jobs"])
        if channel_type == RUNS_CHANNEL and row.secret != HIDDEN:
            target_of(spec)
        return replace(row, type=channel_type) if has_url else row

    def modify_index(self, name: str) -> int:
        namespace, _, channel = name.partition("/")
        return modify_index(self.state.rows(ALERT_CHANNELS).get((namespace, channel)))


class Settings(SettingsKind[SettingSpec]):
    name = "setting"
    row_type = SettingSpec

    def read(self) -> Iterable[tuple[str, SettingSpec]]:
        for row in values(self.state.rows(CLUSTER_SETTINGS)):
            if row.name in setting_rules.SETTINGS:
                value = self.view.settings_store.value(self.state, row)
                is_derived = self._from_backup_policy.get(row.name) == value
                if not is_derived or row.name in self.declared_names:
                    yield row.name, SettingSpec(name=row.name, value=value)

    @cached_property
    def _from_backup_policy(self) -> dict[str, str]:
        secrets = self.view.backup_secrets
        return secrets.volume_settings() if secrets else {}

    def secret_paths(self, spec: Spec) -> Sequence[Path]:
        setting = setting_rules.SETTINGS.get(spec["Name"])
        return [("Value",)] if setting is None or setting.is_secret else []

    async def checked(self, name: str, row: SettingSpec, stored: SettingSpec | None) -> SettingSpec:
        if name != row.name or name not in setting_rules.SETTINGS:
            self.reject([setting_rules.unknown_setting(name)])
        if row.value != HIDDEN:
            self.reject(setting_errors({name: row.value}))
        names = [name, *self.declared_names, *self.rows, *self._from_backup_policy]
        self.reject(
            error for error in setting_rules.missing_errors(names) if error.startswith(name)
        )
        if stored and row != stored and name in (setting_rules.REPOSITORY, setting_rules.PASSWORD):
            self.reject(["existing backups need the current value; use `cluster set -force`"])
        return row

    def keep_reason(self, name: str) -> str:
        if name.startswith("volume_backups."):
            return "existing backups may need it"
        return "your own access may depend on it" if name == TRUSTED_SETTING else ""


class Backups(SettingsKind[BackupSpec]):
    name = "backup"
    row_type = BackupSpec
    secrets = (("Storage", "AccessKeyID"), ("Storage", "SecretAccessKey"))

    def read(self) -> Iterable[tuple[str, BackupSpec]]:
        policy = policy_of(self.state)
        if secrets := self.view.backup_secrets:
            spec = BackupSpec(
                enabled=policy.enabled, storage=secrets.storage, schedule=policy.schedule
            )
            yield "policy", spec

    async def checked(self, _name: str, row: BackupSpec, stored: BackupSpec | None) -> BackupSpec:
        storage = row.storage
        check_change(BackupChange(storage=storage, schedule=row.schedule))
        if stored is None:
            return row
        if (storage.url, storage.endpoint) != (stored.storage.url, stored.storage.endpoint):
            self.reject(
                [
                    f"backups go to {stored.storage.url}, and are not moved to a new destination; "
                    "to start over there, see `nomadpy backup enable -help`"
                ]
            )
        return replace(
            row, storage=replace(storage, region=storage.region or stored.storage.region)
        )


class Variables(Kind[ItemsSpec]):
    name = "variable"
    row_type = ItemsSpec

    def read(self) -> Iterable[tuple[str, ItemsSpec]]:
        for name in self.declared_names:
            namespace, _, path = name.partition("/")
            if self.state.variable(namespace, path) is not None:
                items = stored_items(self.state, self.view.services.keyring, namespace, path)
                yield name, ItemsSpec(items=dict(items))

    def secret_paths(self, spec: Spec) -> Sequence[Path]:
        return [("Items", key) for key in spec["Items"]]

    async def checked(self, name: str, row: ItemsSpec, _stored: ItemsSpec | None) -> ItemsSpec:
        path = name.partition("/")[2]
        self.reject(filter(None, [path_error(path)]))
        if not row.items:
            self.reject(["it needs at least one item"])
        # Stored values must not count, or the error would reveal their length.
        declared = next(o.spec for o in self.view.declared if (o.kind, o.name) == (self.name, name))
        if len(msgspec.json.encode(declared)) > MAX_BYTES:
            self.reject([f"its items exceed {MAX_BYTES >> 10} KiB"])
        return row

    def modify_index(self, name: str) -> int:
        namespace, _, path = name.partition("/")
        return modify_index(self.state.variable(namespace, path))


class Databases(Variables):
    """The `postgres` library checks and changes these, so the servers only show their settings."""

    name = "postgres"

    def read(self) -> Iterable[tuple[str, ItemsSpec]]:
        for row in self.state.variables():
            if match := _DATABASE_PATH.fullmatch(row.path):
                items = stored_items(
                    self.state, self.view.services.keyring, row.namespace, row.path
                )
                if "id" in items and "postgres_password" in items:
                    shown = {key: items[key] for key in _DATABASE_SETTINGS if key in items}
                    yield f"{row.namespace}/{match[1]}", ItemsSpec(items=shown)

    def secret_paths(self, _spec: Spec) -> Sequence[Path]:
        return ()

    def modify_index(self, name: str) -> int:
        namespace, _, database = name.partition("/")
        return super().modify_index(f"{namespace}/nomad/jobs/{database}/postgres")


KINDS: tuple[type[Kind[Any]], ...] = (
    NodePools,
    Quotas,
    Namespaces,
    Policies,
    Roles,
    AuthMethods,
    BindingRules,
    AdmissionPolicies,
    AlertChannels,
    Settings,
    Backups,
    Variables,
    Databases,
)
