"""Ingress.*: list, upload and delete ingress certificates, and deliver them to clients."""

import hashlib
import re

import msgspec

from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES, WebCertificatesWrite
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.network.certificates import (
    Bundle,
    Bundles,
    BundlesRequest,
    CertificateKey,
    CertificateWrite,
    IngressCertificate,
    StoredCertificate,
)
from nomadpy.pki.web import key_pair
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import web_certificates
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConfigError,
    ConflictError,
    CorruptionError,
    InvalidRequestError,
    NotFoundError,
)
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.networking.ingress import node_roles
from nomadpy.server.networking.web_certificates.private_keys import PrivateKeys
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables import restore_mode

log = logs.get(__name__)

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._-]{0,127}")
_WATCH = ("table", WEB_CERTIFICATES.name)
_SETTINGS = ("table", CLUSTER_SETTINGS.name)
_NO_BUNDLES = Bundles(mark="excluded")


class WebCertificates:
    """RPC handlers. No API response contains a private key."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._keys = PrivateKeys(services.core, services.keyring)
        self._settings = SettingsStore(services.core, services.keyring)
        self._bundles: tuple[object, Bundles, str] = (None, Bundles(), "")
        register = services.router.register
        register(web_certificates.LIST, self.list)
        register(web_certificates.UPLOAD, self.upload)
        register(web_certificates.DELETE, self.delete)
        register(web_certificates.RETRY, self.retry)
        register(web_certificates.RENEW, self.renew)
        register(web_certificates.BUNDLES, self.bundles)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List certificates by namespace and name."""
        visible = visible_to(context, request.options)

        def read(snapshot: Snapshot) -> Found:
            table, now_ns = snapshot.rows(WEB_CERTIFICATES), self._core.clock.now_ns()
            rows = [row for row in values(table) if row.kind != "account" and visible.shows(row)]
            rows.sort(key=lambda row: (row.namespace, row.name, row.kind))
            certificates = [_api_certificate(row, _served(snapshot, row), now_ns) for row in rows]
            return Found(index=snapshot.table_index(WEB_CERTIFICATES.name), value=certificates)

        return await self._queries.answer(request.options, [_WATCH], read)

    async def upload(self, _: CallContext, request: CertificateWrite) -> Answer:
        """Create or replace an uploaded certificate."""
        upload, core = request.upload, self._core
        if not _NAME.fullmatch(upload.name) or upload.name in ("acme", "cluster"):
            raise InvalidRequestError(
                'a certificate\'s name must be 1 to 128 letters, digits, dots, hyphens or underscores, other than "acme" and "cluster"'
            )
        pair = key_pair(upload.certificate.encode(), upload.private_key.encode())
        if not pair.not_before_ns <= core.clock.now_ns() < pair.not_after_ns:
            raise InvalidRequestError("the certificate has expired or is not valid yet")
        new = StoredCertificate(
            namespace=request.options.namespace, kind="uploaded", name=upload.name
        )
        row = core.snapshot().rows(WEB_CERTIFICATES).get(new.key) or new
        command = WebCertificatesWrite(rows=[self._keys.with_pair(row, pair)])
        return await commit(core, command, request.options, (WEB_CERTIFICATES.name, *new.key))

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete an uploaded certificate that no job uses."""
        table, namespace = self._core.snapshot().rows(WEB_CERTIFICATES), request.options.namespace
        row = table.get((namespace, "uploaded", request.id))
        if row is None:
            raise NotFoundError(f'uploaded certificate "{request.id[:128]}" not found')
        for user in select(table, "namespace", namespace):
            if user.uploaded == row.name:
                raise ConflictError(
                    f'certificate "{row.name}" is used by job "{user.jobs[0]}"; change or stop the job first'
                )
        command = WebCertificatesWrite(deleted=[row.key])
        return await commit(self._core, command, request.options, (WEB_CERTIFICATES.name, *row.key))

    async def retry(self, context: CallContext, request: calls.Write) -> Answer:
        """End the backoff of a host name whose order failed, unless the CA asked for it. Otherwise, renew its certificate."""
        key = (request.options.namespace, "acme", request.id.lower())
        row = self._core.snapshot().rows(WEB_CERTIFICATES).get(key)
        if row is None or not row.jobs:
            raise NotFoundError(f'host name "{request.id[:253]}" has no failed ACME order')
        if row.is_rate_limited:
            raise ConflictError(
                "the CA has rate limited this order; it will be retried when the CA allows"
            )
        return await self.renew(context, request)

    async def renew(self, _: CallContext, request: calls.Write) -> Answer:
        """Replace a host name's certificate and key. One that no job uses is dropped, so that it is never served again."""
        table, rows = self._core.snapshot().rows(WEB_CERTIFICATES), []
        for kind in ("acme", "cluster"):
            row = table.get((request.options.namespace, kind, request.id.lower()))
            if row is None:
                continue
            if not row.jobs:
                row = msgspec.structs.replace(row, sealed=None, chain_pem="", dns_names=())
            if not row.is_rate_limited:
                row = msgspec.structs.replace(row, retry_ns=0, error="")
            # A certificate that is not from the current issuer is due immediately.
            rows.append(msgspec.structs.replace(row, issuer=""))
        if not rows:
            raise NotFoundError(
                f'host name "{request.id[:253]}" has no certificate from ACME or the cluster CA; '
                "replace an uploaded one with `nomadpy ingress certificate upload`"
            )
        return await commit(self._core, WebCertificatesWrite(rows=rows), request.options)

    async def bundles(self, context: CallContext, request: BundlesRequest) -> Bundles:
        """Respond when the certificates differ from the client's."""
        await self._queries.caught_up()
        known_node(self._core.snapshot(), request.node_id, request.secret_id)

        def read(snapshot: Snapshot) -> Found:
            table = snapshot.rows(WEB_CERTIFICATES)
            directory = self._settings.acme_directory(snapshot)
            if self._bundles[0] is not table or self._bundles[2] != directory:
                self._bundles = (table, self._build(snapshot), directory)
            current = (
                self._bundles[1] if node_roles.may_serve(snapshot, context.peer) else _NO_BUNDLES
            )
            if current.mark == request.mark:
                return Found(index=request.options.min_index, value=Bundles(mark=current.mark))
            return Found(index=request.options.min_index + 1, value=current)

        keys = [_WATCH, _SETTINGS, *node_roles.watched_for(context.peer)]
        current: Bundles = (await self._queries.find(request.options, keys, read)).value
        return current

    def _build(self, snapshot: Snapshot) -> Bundles:
        table = snapshot.rows(WEB_CERTIFICATES)
        # A rehearsal does not update the rows' jobs, so it cannot tell which certificates it needs.
        serves_unused = restore_mode.is_rehearsal(snapshot)
        in_use = [
            row for row in values(table) if row.jobs or (serves_unused and row.kind == "acme")
        ]
        in_use.sort(key=lambda row: row.key)
        hosts: dict[CertificateKey, list[str]] = {}
        sources: dict[CertificateKey, StoredCertificate] = {}
        for row in in_use:
            served = _served(snapshot, row)
            if served is not None and served.covers(row.name):
                hosts.setdefault(served.key, []).append(row.name)
                sources[served.key] = served
        bundles, public = [], []
        for key, names in hosts.items():
            chain = sources[key].chain_pem
            try:
                pem = chain + self._keys.read(sources[key]).decode()
            except (ConfigError, CorruptionError) as error:
                log.error(
                    "cannot decrypt an ingress certificate's key", name=key[2], error=error.message
                )
                continue
            bundles.append(Bundle(host_names=names, pem=pem))
            public.append((names, chain))
        account = table.get(("", "account", self._settings.acme_directory(snapshot)))
        challenged = [row.name for row in in_use if row.kind == "acme" and "*" not in row.name]
        thumbprint = account.issuer if account else ""
        mark = hashlib.sha256(msgspec.msgpack.encode((public, challenged, thumbprint))).hexdigest()
        return Bundles(
            mark=mark, bundles=bundles, challenge_hosts=challenged, thumbprint=thumbprint
        )


def _served(snapshot: Snapshot, row: StoredCertificate) -> StoredCertificate | None:
    """Return the row that has a host's certificate."""
    if row.kind != "reference":
        return row
    return snapshot.rows(WEB_CERTIFICATES).get((row.namespace, "uploaded", row.uploaded))


def _api_certificate(
    row: StoredCertificate, served: StoredCertificate | None, now_ns: int
) -> IngressCertificate:
    served = served or row
    status = "valid" if now_ns < served.not_after_ns else "expired"
    if row.kind != "uploaded" and not row.jobs:
        status = "unused"
    elif row.error:
        status = "failing"
    elif not served.chain_pem:
        status = "pending"
    elif row.kind in ("acme", "cluster") and not row.issuer:
        status = "renewing"
    return IngressCertificate(
        namespace=row.namespace,
        name=row.name,
        source=row.uploaded or row.kind,
        status=status,
        host_names=list(served.dns_names),
        jobs=list(row.jobs),
        expiry_time=served.not_after_ns,
        retry_time=row.retry_ns if row.error and row.attempts else 0,
        error=row.error,
        certificate=served.chain_pem,
        modify_index=row.modify_index,
    )
