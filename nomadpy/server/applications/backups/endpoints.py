"""Backup.*: show the policy and its results, request backups and tests, and hand out what restores need."""

import functools
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

from nomadpy.backups import layout
from nomadpy.backups.access import check_storage
from nomadpy.config.integrations.cluster_settings import REPOSITORY
from nomadpy.feature_state.backups import BACKUP_RECORDS
from nomadpy.feature_state.images import IMAGES
from nomadpy.fsm.commands import ClockRewind, ClusterSettingsWrite
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.backup_calls import (
    Authorization,
    BackupWrite,
    DatabaseRequest,
    KeysWrite,
    LostServersWrite,
    RelayGrant,
    RelayRequest,
    RepositoryLocations,
    RepositoryRequest,
)
from nomadpy.models.cluster.backups import (
    HIDDEN_ITEMS,
    BackupItem,
    BackupOverview,
    DatabaseRepository,
    RecoveryFile,
)
from nomadpy.models.cluster.settings import APPLIED_ATTRIBUTE, LOCAL
from nomadpy.models.envelope import Answer
from nomadpy.models.gotime import to_ns
from nomadpy.pki.keyring import AEAD
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import backups as methods
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.applications.backups.clock_repair import BACKUP_TABLES
from nomadpy.server.applications.backups.keeper import BackupKeeper
from nomadpy.server.applications.backups.secrets import NOT_ENABLED, load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.cluster.operator_api.cluster_status import configured_backups
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.leader.clock_watch import tables_ahead
from nomadpy.server.kernel.reads.query import Found, truth
from nomadpy.server.storage.backup_policy import (
    are_keys_withheld,
    cluster_id,
    is_excluded,
    key_holders_problem,
    policy_of,
    policy_row,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS, HOST_VOLUMES
from nomadpy.state.tables.cluster_settings import settings_index
from nomadpy.state.tables.restore_mode import (
    are_backups_read_only,
    check_backups_writable,
    fence_reason,
    is_isolated,
    is_rehearsal,
)

if TYPE_CHECKING:
    from nomadpy.server.applications.backups.node_access import NodeAccess

_TABLES = (CLUSTER_SETTINGS.name, BACKUP_RECORDS.name, HOST_VOLUMES.name, IMAGES.name)
_SETTINGS = ("table", CLUSTER_SETTINGS.name)
_PAUSED = "Backups are paused, because this cluster is a rehearsal or is still being restored"
_MAX_LOST_SERVERS = 32
_CAPABILITIES = {
    "job-data": "namespace:read-job",
    "database": "namespace:read-job",
    "images": "namespace:read-job",
    "csi-volume": "namespace:csi-list-volume",
}


class BackupEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services, keeper: BackupKeeper) -> None:
        self._core = services.core
        self._queries = services.queries
        self._members = services.members
        self._keeper = keeper
        self._store = SettingsStore(services.core, services.keyring)
        self._services = services
        services.router.register(methods.ENABLE, self.enable)
        services.router.register(methods.CHECK_SERVER, check_storage)
        services.router.register(methods.STATUS, self.status)
        services.router.register(methods.DISABLE, self.disable)
        services.router.register(methods.REPLACE_KEYS, self.replace_keys)
        services.router.register(methods.RETIRE_SERVERS, self.retire_servers)
        services.router.register(methods.RUN, self.run)
        services.router.register(methods.TEST, self.test)
        services.router.register(methods.RECOVERY_FILE, self.recovery_file)
        services.router.register(methods.DATABASE_REPOSITORY, self.database_repository)
        services.router.register(methods.RELAY_GRANT, self.relay_grant)
        services.router.register(methods.OPEN_REPOSITORY, self.open_repository)
        services.router.register(methods.AUTHORIZE_REPOSITORY, self.authorize_repository)
        services.router.register(methods.AUTHORIZE_DATABASE, self.authorize_database)

    @functools.cached_property
    def _node_access(self) -> NodeAccess:
        from nomadpy.server.applications.backups.node_access import NodeAccess

        return NodeAccess(self._services, self._keeper.fence)

    async def open_repository(
        self, context: CallContext, request: RepositoryRequest
    ) -> RepositoryLocations:
        """See NodeAccess."""
        return await self._node_access.open_repository(context, request)

    async def authorize_repository(
        self, context: CallContext, request: RepositoryRequest
    ) -> Authorization:
        """See NodeAccess."""
        return await self._node_access.authorize_repository(context, request)

    async def authorize_database(
        self, context: CallContext, request: DatabaseRequest
    ) -> Authorization:
        """See NodeAccess."""
        return await self._node_access.authorize_database(context, request)

    async def status(self, context: CallContext, request: calls.Read) -> Answer:
        """List what the token can see, and say so if that is not everything. The `probe` flag also contacts the bucket."""
        rights, outage = context.principal.rights, ""
        if truth(request.flags, "probe") and policy_of(self._core.snapshot()).enabled:
            from nomadpy.backups.outages import probe

            storage = load_secrets(self._store, self._core.snapshot()).storage
            outage = await probe(layout.endpoint(storage))

        def is_visible(item: BackupItem) -> bool:
            if not item.namespace:
                return item.kind == "state" or rights.allows("node:read")
            return rights.allows(
                _CAPABILITIES.get(item.kind, "namespace:host-volume-read"), item.namespace
            )

        def read(state: Snapshot) -> Found:
            inventory = self._keeper.inventory()
            items, policy = [*inventory.items, *inventory.job_data()], policy_of(state)
            if configured := list(self._snapshot_agents()):
                items = [*(items[:1] if policy.enabled else ()), *configured, *items[1:]]
            visible, warnings = list(filter(is_visible, items)), list(self._warnings(state))
            if hidden := len(items) - len(visible):
                warnings.append(f"{HIDDEN_ITEMS} {hidden} of the {len(items)} items")
            overview = BackupOverview(
                cluster_id=cluster_id(state),
                paused=is_isolated(state),
                policy=policy,
                items=visible,
                warnings=warnings,
                outage=outage,
            )
            return Found(index=max(map(state.table_index, _TABLES)), value=overview)

        return await self._queries.answer(
            request.options, [("table", name) for name in _TABLES], read
        )

    def _snapshot_agents(self) -> Iterator[BackupItem]:
        """Yield the destinations in the servers' `snapshot_agent` blocks."""
        backups, leader = configured_backups(self._members.all()), self._core.raft.leader
        # Servers may have different local directories.
        lacking = [
            name
            for backup in backups[:1]
            for name in backup.missing_on
            if all(name in other.missing_on for other in backups)
        ]
        for backup in backups:
            error = backup.last_error if backup.failing else ""
            missing = backup.missing_on if backup.destination.startswith("s3:") else lacking
            detail = (
                f"These snapshots stop while the leader is {' or '.join(missing)}, whose configuration lacks this snapshot_agent block"
                if missing
                else ""
            )
            if leader and leader.name in missing and not policy_of(self._core.snapshot()).enabled:
                error = detail
            own, saved_ns = self._core.settings.snapshots, max(0, to_ns(backup.last_success))
            is_in_use = saved_ns and self._core.settings.name not in backup.missing_on
            if (
                own
                and is_in_use
                and (self._core.clock.now_ns() - saved_ns) / 1e9 > 2 * own.interval_s + 60
            ):
                detail = detail or "The snapshot is overdue; check the leader's log"
            yield BackupItem(
                kind="state",
                id=backup.destination,
                name=backup.destination,
                coverage="own",
                status="failing" if error else "untested",
                detail=error or detail,
                error=error,
                backup_time=saved_ns,
            )

    def _warnings(self, state: Snapshot) -> Iterator[str]:
        if reason := fence_reason(state):
            yield reason
        if not policy_of(state).enabled:
            return
        if is_isolated(state):
            yield _PAUSED
        if not are_keys_withheld(state) and (problem := key_holders_problem(state)):
            yield f"Every client gets the bucket's key until {problem}"
        own = load_secrets(self._store, state).volume_settings()[REPOSITORY]
        if (row := state.rows(CLUSTER_SETTINGS).get(REPOSITORY)) is None:
            yield "Volumes and images have no repository. Run `nomadpy backup enable`"
        elif row.value != own:
            yield f"Volumes and images stay in the repository from `nomadpy cluster set`: {row.value}"
        yield from _local_repositories(state)

    async def enable(self, _: CallContext, request: BackupWrite) -> Answer:
        """See Enabling."""
        from nomadpy.server.applications.backups.enabling import Enabling

        return await Enabling(self._services).enable(request)

    async def replace_keys(self, _: CallContext, request: KeysWrite) -> Answer:
        """See rotation.py."""
        from nomadpy.server.applications.backups.rotation import replace_keys

        return await replace_keys(self._core, self._store, self._keeper.fence, request)

    async def retire_servers(self, _: CallContext, request: LostServersWrite) -> Answer:
        """Store a marker in the bucket for each server."""
        server_ids = request.lost.server_ids
        is_valid = all(re.fullmatch(r"[\w-]{1,64}", each, re.ASCII) for each in server_ids)
        if not (is_valid and 1 <= len(server_ids) <= _MAX_LOST_SERVERS):
            raise InvalidRequestError(f"specify from 1 to {_MAX_LOST_SERVERS} server IDs")
        check_backups_writable(self._core.snapshot())
        await self._keeper.fence.retire_servers(server_ids)
        return Answer(index=self._core.snapshot().index)

    async def disable(self, _: CallContext, request: calls.Write) -> Answer:
        """Stop the schedule. The destination and keys stay, so that existing backups can be restored."""
        if not policy_of(self._core.snapshot()).enabled:
            return Answer(index=self._core.snapshot().index)
        return await self._update(request, enabled=False)

    async def run(self, _: CallContext, request: calls.Write) -> Answer:
        """Request a backup of everything."""
        self._require_active()
        await self._rewind()
        return await self._update(request, run_time=self._core.clock.now_ns())

    async def test(self, _: CallContext, request: calls.Write) -> Answer:
        """Begin a new test period, with a full budget."""
        self._require_active()
        await self._rewind()
        return await self._update(request, test_time=self._core.clock.now_ns())

    async def _rewind(self) -> None:
        """A backup or test that is dated after the request would count as its result."""
        if tables := await tables_ahead(self._core, BACKUP_TABLES, 0):
            await self._core.propose(ClockRewind(tables=tables))

    def _require_active(self) -> None:
        if not policy_of(self._core.snapshot()).enabled:
            raise InvalidRequestError(NOT_ENABLED)
        if is_isolated(self._core.snapshot()):
            raise InvalidRequestError(_PAUSED)
        check_backups_writable(self._core.snapshot())

    async def _update(self, request: calls.Write, **fields: object) -> Answer:
        state = self._core.snapshot()
        row = policy_row(replace(policy_of(state), **fields))
        command = ClusterSettingsWrite(rows=[row], cas=settings_index(state))
        return await commit(self._core, command, request.options)

    async def recovery_file(self, _: CallContext, request: calls.Read) -> Answer:
        """Secrets in the hosts' own files are only named, because no API token may read them."""

        def read(state: Snapshot) -> Found:
            secrets = load_secrets(self._store, state)
            providers = {key.wrapped.provider for key in state.root_keys() if key.wrapped} - {AEAD}
            needed = [
                f'A restore also needs the key of the servers\' keyring "{name}" block'
                for name in sorted(providers)
            ]
            recovery = RecoveryFile(
                version=2 if secrets.keys.id else 1,
                cluster_id=cluster_id(state),
                region=self._core.settings.region,
                storage=secrets.storage,
                keys=secrets.keys,
                inherited_settings=self._core.settings.inherited_settings,
                also_needed=[*needed, *_local_repositories(state)],
            )
            return Found(index=settings_index(state), value=recovery)

        return await self._queries.answer(request.options, [_SETTINGS], read)

    async def database_repository(self, _: CallContext, request: calls.Read) -> Answer:
        """Return a namespace's settings for the relay, which include no storage credential."""

        def read(state: Snapshot) -> Found:
            secrets, policy = load_secrets(self._store, state), policy_of(state)
            namespace, keep = (
                _namespace(state, request.options.namespace),
                policy.schedule.retention,
            )
            is_exempt = is_rehearsal(state) or is_excluded(
                policy, namespace.name, request.flags.get("name", "")
            )
            repository = DatabaseRepository(
                enabled=policy.enabled and not is_exempt,
                url=secrets.database_url(namespace),
                ca_pem=secrets.relay_certificate,
                passphrase=secrets.database_passphrase(namespace),
                retention_days=max(-(-keep.hourly // 24), keep.daily, 7 * keep.weekly),
                earlier=secrets.earlier_database_repositories(namespace),
                is_rehearsal=is_rehearsal(state),
            )
            return Found(index=settings_index(state), value=repository)

        return await self._queries.answer(request.options, [_SETTINGS], read)

    async def relay_grant(self, _: CallContext, request: RelayRequest) -> RelayGrant:
        """This works while the policy is disabled, because WAL that cannot be archived fills a database's disk."""
        await self._keeper.fence.wait_for_first_check()

        def read(state: Snapshot) -> Found:
            known_node(state, request.node_id, request.secret_id)
            secrets = load_secrets(self._store, state)
            grant = RelayGrant(
                storage=secrets.storage.without_key()
                if are_keys_withheld(state)
                else secrets.storage,
                repositories=secrets.database_repositories(_namespace(state, request.namespace)),
                tls_pem=secrets.relay_certificate + secrets.relay_key,
                read_only=are_backups_read_only(state),
            )
            return Found(index=settings_index(state), value=grant)

        reply: RelayGrant = (await self._queries.find(request.options, [_SETTINGS], read)).value
        return reply


def _namespace(state: Snapshot, name: str) -> Namespace:
    if (namespace := state.namespace(name)) is None:
        raise NotFoundError(f'namespace "{name}" not found')
    return namespace


def _local_repositories(state: Snapshot) -> Iterator[str]:
    names = [
        node.name
        for node in state.nodes()
        if (node.attributes or {}).get(APPLIED_ATTRIBUTE) == LOCAL
    ]
    if names:
        yield (
            "A restore also needs the volume_backups block and password file of these clients, "
            f"which keep using them: {', '.join(sorted(names)[:20])}"
        )
