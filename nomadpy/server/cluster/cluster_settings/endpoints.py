"""Cluster.*Settings: show and change cluster-wide settings, and deliver them to clients."""

from collections.abc import Awaitable, Callable, Iterator

from cryptography import x509

from nomadpy.config.integrations import cluster_settings as rules
from nomadpy.config.integrations.observability_settings import OBSERVABILITY_FORMAT, PREFIXES
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.fsm.formats import require_format
from nomadpy.models import calls
from nomadpy.models.cluster.settings import (
    APPLIED_ATTRIBUTE,
    LOCAL,
    OBSERVABILITY_ATTRIBUTE,
    RESTORE_HOLD,
    ClientSettings,
    ClientSettingsRequest,
    ClusterSettings,
    ClusterSettingsChange,
    SettingsWrite,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.volume_backup import RESTIC_ATTRIBUTE
from nomadpy.pki.pem import plain_pem
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import cluster_settings as methods
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CLUSTER_SETTINGS, NODES
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.cluster_settings import settings_index

_MAX_UNSET = 100
_WATCH = ("table", CLUSTER_SETTINGS.name)


class SettingsEndpoints:
    """RPC handlers. No API response contains a secret."""

    def __init__(
        self, services: Services, before_delivery: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """before_delivery: added to `Extensions.client_settings_gates`."""
        self._gates = services.core.extensions.client_settings_gates
        if before_delivery:
            self._gates.append(before_delivery)
        self._core = services.core
        self._queries = services.queries
        self._members = services.members
        self._store = SettingsStore(services.core, services.keyring)
        services.router.register(methods.READ, self.read)
        services.router.register(methods.UPDATE, self.update)
        services.router.register(methods.FOR_CLIENT, self.for_client)

    async def read(self, _: CallContext, request: calls.Read) -> Answer:
        """Show the settings and the agents that do not use them."""

        def read(snapshot: Snapshot) -> Found:
            index = snapshot.table_index(CLUSTER_SETTINGS.name)
            return Found(index=index, value=self._status(snapshot))

        return await self._queries.answer(request.options, [_WATCH], read)

    async def update(self, _: CallContext, request: SettingsWrite) -> Answer:
        """Apply a whole change or none of it."""
        change, snapshot = request.change, self._core.snapshot()
        if len(change.unset) > _MAX_UNSET:
            raise InvalidRequestError(f"a request can unset up to {_MAX_UNSET} settings")
        stored = sorted(row.name for row in values(snapshot.rows(CLUSTER_SETTINGS)))
        deleted = [name for name in stored if any(_is_under(name, key) for key in change.unset)]
        kept = [name for name in stored if name not in deleted]
        if error := next(_errors(change, kept), ""):
            raise InvalidRequestError(error)
        for name in (name for name in change.set if name.startswith(PREFIXES)):
            require_format(name, OBSERVABILITY_FORMAT, self._core.log_format())
        if not change.force:
            self._protect_backups(snapshot, dict.fromkeys(deleted, "") | change.set)
        rows = [self._store.row(name, value) for name, value in change.set.items()]
        command = ClusterSettingsWrite(rows=rows, deleted=deleted, cas=settings_index(snapshot))
        return await commit(self._core, command, request.options, (CLUSTER_SETTINGS.name,))

    async def for_client(self, _: CallContext, request: ClientSettingsRequest) -> ClientSettings:
        """Return the settings that clients apply."""
        for gate in self._gates:
            await gate()

        def read(snapshot: Snapshot) -> Found:
            known_node(snapshot, request.node_id, request.secret_id)
            settings = ClientSettings(
                index=settings_index(snapshot),
                values=self._store.section(snapshot, "volume_backups."),
                is_rehearsal=restore_mode.are_backups_read_only(snapshot),
                observability=self._store.observability(snapshot),
            )
            for complete in self._core.extensions.client_settings:
                settings = complete(snapshot, settings)
            return Found(index=settings.index, value=settings)

        reply: ClientSettings = (await self._queries.find(request.options, [_WATCH], read)).value
        return reply

    def _protect_backups(self, snapshot: Snapshot, changes: dict[str, str]) -> None:
        for name in (rules.PASSWORD, rules.REPOSITORY):
            row = snapshot.rows(CLUSTER_SETTINGS).get(name)
            if row and name in changes and changes[name] != self._store.value(snapshot, row):
                raise ConflictError(
                    f"existing backups can be restored only with the current {name}. Make sure that you have a copy of it, "
                    "then add -force"
                )

    def _status(self, snapshot: Snapshot) -> ClusterSettings:
        rows = values(snapshot.rows(CLUSTER_SETTINGS))
        settings = dict(
            sorted(
                (row.name, row.value)
                for row in rows
                if row.name.partition(".")[0] not in ("backup", "grant")
            )
        )
        warnings, pending = [], []
        if "acme.accept_terms" in settings:
            warnings += [
                f"Server {member.hello.name} ignores acme.* because its configuration has an acme block"
                for member in self._members.all()
                if member.hello.has_acme_block
            ]
        if any(name.startswith(PREFIXES) for name in settings):
            warnings += [
                f"Client {node.name} ignores some settings: {reasons}"
                for node in values(snapshot.rows(NODES))
                if (reasons := (node.attributes or {}).get(OBSERVABILITY_ATTRIBUTE))
                and node.status != "down"
            ]
        for node in values(snapshot.rows(NODES)) if rules.REPOSITORY in settings else ():
            attributes = node.attributes or {}
            if node.status == "down":
                continue
            if attributes.get(APPLIED_ATTRIBUTE) == LOCAL:
                warnings.append(
                    f"Client {node.name} ignores volume_backups.* because its configuration has a volume_backups block"
                )
            elif attributes.get(APPLIED_ATTRIBUTE) != str(settings_index(snapshot)):
                pending.append(node.name)
            elif RESTIC_ATTRIBUTE not in attributes:
                warnings.append(
                    f"Client {node.name} cannot back up volumes until you install restic"
                )
        return ClusterSettings(
            settings=settings, warnings=sorted(warnings), pending_nodes=sorted(pending)
        )


def _is_under(name: str, prefix: str) -> bool:
    return f"{name}.".startswith(f"{prefix}.")


def _errors(change: ClusterSettingsChange, kept: list[str]) -> Iterator[str]:
    if not (change.set or change.unset):
        yield "specify at least one setting in Set or Unset"
    for prefix in change.unset:
        if prefix != RESTORE_HOLD and not any(_is_under(name, prefix) for name in rules.SETTINGS):
            yield rules.unknown_setting(prefix)
    yield from setting_errors(change.set)
    yield from rules.missing_errors([*change.set, *kept])


def setting_errors(settings: dict[str, str]) -> Iterator[str]:
    """Yield an error for each unknown name or invalid value."""
    yield from rules.value_errors(settings)
    for name in sorted(name for name in settings if name.endswith(".ca_pem")):
        try:
            x509.load_pem_x509_certificates(plain_pem(settings[name].encode()))
        except ValueError, x509.InvalidVersion:
            yield f"{name} contains an invalid certificate"
