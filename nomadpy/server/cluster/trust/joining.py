"""Cluster.*: admit hosts that have a join token, and renew agent certificates.

Any server can sign, because the CA key is in the replicated state, wrapped like a root key (pki/keyring.py). A new host
gets a certificate for the role that its token allows. A renewal keeps the agent's role, key and node pool.
"""

import hmac

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster import joining
from nomadpy.models.envelope import Answer
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.node import ALL_POOL, DEFAULT_POOL
from nomadpy.pki import requests
from nomadpy.pki.certificate_authority import load_ca
from nomadpy.pki.identity import sign_introduction
from nomadpy.pki.issuing import certify
from nomadpy.pki.join_token import SECRET_BYTES, JoinText, encode, secret_hash
from nomadpy.pki.pem import certificates_in
from nomadpy.pki.roles import Identity
from nomadpy.pki.rotation import unexpired
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import joining as methods
from nomadpy.rpc.methods import nodes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConfigError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services, done, written
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import JOIN_HISTORY
from nomadpy.state.tables.trust import agent_certificates, is_key_revoked, trust_state, trusted_cas

log = logs.get(__name__)

TTL_NS = 3600 * SECOND
MIN_TTL_NS, MAX_TTL_NS = SECOND, 7 * 24 * 3600 * SECOND
MAX_USES = 1000
ADVERTISED_SERVERS = 3
"""The maximum number of addresses in a token, to keep it short."""
_MAX_NAME_LENGTH = 255
_DAY_S = 86_400


class Joining:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._members = services.members
        self._keyring = services.keyring
        register = services.router.register
        register(methods.AUTHORITY, self.authority)
        register(methods.SET_AUTHORITY, self.set_authority)
        register(methods.LIST_TOKENS, self.list)
        register(methods.JOIN_HISTORY, self.history)
        register(methods.CREATE_TOKEN, self.create)
        register(methods.DELETE_TOKEN, self.delete)
        register(methods.JOIN, self.join)
        register(methods.RENEW, self.renew)
        services.router.screen(nodes.REGISTER, _check_registration)

    # -- the CA -----------------------------------------------------------------------------------------

    async def authority(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the CA certificate, which is public."""

        def read(snapshot: Snapshot) -> Found:
            index = snapshot.table_index("node_authority", "trust")
            ca = snapshot.node_authority()
            if ca is None:
                return Found(index=index, missing=_NONE)
            trust = trust_state(snapshot)
            trusted = joining.TrustedAuthorities(
                certificate=ca.ca_certificate_pem.decode(),
                trusted=[pem.decode() for pem in trusted_cas(snapshot)],
                retired=[pem.decode() for pem in trust.retired_cas],
                chain=b"".join(trust.chain).decode(),
            )
            return Found(index=index, value=trusted)

        return await self._queries.answer(
            request.options, [("table", "node_authority"), ("table", "trust")], read
        )

    async def set_authority(self, _: CallContext, request: joining.AuthorityWrite) -> Answer:
        """Store the CA that signed this cluster's certificates, along with its key."""
        core = self._core
        # Anyone can read what is stored as the certificate.
        certificate = b"".join(certificates_in(request.authority.certificate.encode()))
        key = request.authority.key.encode()
        try:
            load_ca(certificate, key)
        except ConfigError as cause:
            raise InvalidRequestError(cause.message) from cause
        ca = RootKey(
            key_id=core.entropy.uuid(),
            create_time=core.clock.now_ns(),
            ca_certificate_pem=certificate,
            ca_key_pem=key,
        )
        await core.propose(
            commands.NodeAuthoritySet(authority=self._keyring.wrap(ca, core.entropy)),
            request_id=request.options.request_id,
        )
        return done()

    def _signer(self) -> RootKey:
        snapshot, stored_ca = self._core.snapshot(), self._core.kept_authority
        ca = snapshot.node_authority()
        # After a restart, the state may still be from before the last rotation.
        if ca is None or (stored_ca is not None and stored_ca.modify_index > snapshot.index):
            ca = stored_ca
        if ca is None:
            raise NotFoundError(_NONE)
        return self._keyring.open(ca)

    # -- tokens -----------------------------------------------------------------------------------------

    async def list(self, _: CallContext, request: calls.Read) -> Answer:
        """All tokens, without secrets."""

        def read(snapshot: Snapshot) -> Found:
            rows = [_stub(token) for token in snapshot.join_tokens()]
            return Found(index=snapshot.table_index("join_tokens"), value=rows)

        return await self._queries.answer(request.options, [("table", "join_tokens")], read)

    async def history(self, _: CallContext, request: calls.Read) -> Answer:
        """The latest uses of all tokens, oldest first."""

        def read(snapshot: Snapshot) -> Found:
            rows = sorted(values(snapshot.rows(JOIN_HISTORY)), key=lambda row: row.create_index)
            return Found(index=snapshot.table_index(JOIN_HISTORY.name), value=rows)

        return await self._queries.answer(request.options, [("table", JOIN_HISTORY.name)], read)

    async def create(self, _: CallContext, request: joining.JoinTokenWrite) -> Answer:
        """Create a join token. Its secret appears only in this response."""
        core, body = self._core, request.request
        if body.role not in ("server", "client"):
            raise InvalidRequestError(f"Role must be server or client, not {body.role[:40]!r}")
        if body.node_pool:
            _check_pool_token(core.snapshot(), body)
        elif body.ttl and not MIN_TTL_NS <= body.ttl <= MAX_TTL_NS:
            raise InvalidRequestError(
                "TTL must be between 1 second and 7 days. A token for one node pool can last longer"
            )
        if not 0 <= body.uses <= MAX_USES:
            raise InvalidRequestError(f"Uses must be between 0 (unlimited) and {MAX_USES}")
        ca = self._signer()
        secret = core.entropy.token_bytes(SECRET_BYTES)
        default_ttl_ns = joining.POOL_TOKEN_TTL_NS if body.node_pool else TTL_NS
        token = joining.JoinToken(
            id=core.entropy.uuid()[:8],
            role="server" if body.role == "server" else "client",
            secret_hash=secret_hash(secret.hex()),
            expires_ns=core.clock.now_ns() + (body.ttl or default_ttl_ns),
            uses=body.uses,
            node_pool=body.node_pool,
        )
        # No request ID, because a retry would return the secret of a token that was never stored.
        applied = await core.propose(commands.JoinTokenUpsert(token=token))
        contents = JoinText(
            id=token.id,
            secret=secret,
            role=token.role,
            region=core.settings.region,
            authority=requests.fingerprint(ca.ca_certificate_pem),
            servers=[*self._http_addresses()[:ADVERTISED_SERVERS]],
            node_pool=token.node_pool,
        )
        stub = _stub(msgspec.structs.replace(token, create_index=applied.index))
        created = joining.MadeJoinToken(
            **msgspec.structs.asdict(stub),
            token=encode(contents),
            warnings=_join_warning(core.snapshot()),
        )
        return written(created, applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a join token so that it can no longer be used."""
        if not request.id:
            raise InvalidRequestError("a join token ID is required")
        await self._core.propose(
            commands.JoinTokenDelete(id=request.id), request_id=request.options.request_id
        )
        return done()

    def _http_addresses(self) -> tuple[str, ...]:
        """Return the live servers, this one first, because the leader can respond without
        forwarding.
        """
        local_address = self._core.settings.http_address
        live = [m.hello.http for m in self._members.all() if m.status == "alive"]
        return tuple(filter(None, dict.fromkeys([local_address, *live])))

    # -- certificates -----------------------------------------------------------------------------------

    async def join(self, context: CallContext, request: joining.Join) -> Answer:
        """Verify a token, record its use, and sign the host's key."""
        core, body = self._core, request.request
        # A new leader may not have applied everything that the previous one acknowledged.
        await core.raft.wait_applied(await core.raft.read_index(), timeout_s=5)
        token = core.snapshot().join_token(body.id)
        if token is None or not hmac.compare_digest(token.secret_hash, secret_hash(body.secret)):
            raise PermissionDeniedError(
                "unknown join token: it was deleted, has expired, predates a CA rotation, or "
                "belongs to another cluster"
            )
        role: joining.JoinRole = "server" if body.role == "server" else "client"
        signing_request = body.signing_request.encode()
        record = joining.JoinRecord(
            time=from_ns(core.clock.now_ns()),
            token_id=token.id,
            role=role,
            node_name=_recorded(body.node_name),
            node_pool=_recorded(
                body.node_pool or (DEFAULT_POOL if body.node_name else token.node_pool)
            ),
            address=_recorded(request.address),
            key=requests.key_digest(signing_request),
        )
        certificate = self._signed(signing_request, role, token.node_pool)
        await self._use(token, role, record, via=context.peer.name)
        cluster = core.snapshot().cluster_metadata()
        admission = joining.Admission(
            certificate=certificate.decode(),
            authority=self._signer().ca_certificate_pem.decode(),
            region=core.settings.region,
            datacenter=core.settings.datacenter,
            servers=[server.rpc for server in self._members.addresses()],
            settings=core.settings.inherited_settings,
            cluster_id=cluster.cluster_id if cluster is not None else "",
            introduction=self._introduction(body),
        )
        return written(admission)

    async def _use(
        self,
        token: joining.JoinToken,
        role: joining.JoinRole,
        record: joining.JoinRecord,
        *,
        via: str,
    ) -> None:
        """Store and log a use of a token, whose secret is correct. Raises PermissionDeniedError."""
        fields = {
            "role": role,
            "token": token.id,
            "name": record.node_name,
            "pool": record.node_pool,
            "address": record.address,
            "key": record.key,
            "via": via,
        }
        use = commands.JoinTokenUse(id=token.id, role=role, machine=record.key, record=record)
        try:
            if token.node_pool and record.node_pool != token.node_pool:
                raise PermissionDeniedError(
                    f'the join token is for node pool "{token.node_pool}", but this host is configured for '
                    f'"{record.node_pool}". Change its client.node_pool, or use another token'
                )
            await self._core.propose(use)
        except PermissionDeniedError as error:
            log.warning("rejected a join", reason=error.message, **fields)
            raise
        log.info("host joined", **fields)

    def _introduction(self, body: joining.JoinRequest) -> str:
        """Return an introduction token for a joining client: its join token is an administrator's permission to register."""
        core = self._core
        key = core.snapshot().active_root_key()
        if not body.node_name or key is None:
            return ""
        return sign_introduction(
            self._keyring.open(key),
            region=core.settings.region,
            node_name=body.node_name,
            node_pool=body.node_pool or DEFAULT_POOL,
            ttl_ns=round(core.settings.introduction_ttl_s * SECOND),
            now_ns=core.clock.now_ns(),
            token_id=core.entropy.uuid(),
        )

    async def renew(self, context: CallContext, request: joining.Renewal) -> joining.Renewed:
        """Issue the calling agent a new certificate for the role in its current one."""
        role: joining.JoinRole = "server" if context.peer.role == "server" else "client"
        key = requests.key_digest(request.signing_request)
        if is_key_revoked(self._core.snapshot(), key):
            raise PermissionDeniedError("this certificate has been revoked and cannot be renewed")
        # Revocation follows the key, so a renewal must not be a way to change it.
        if context.peer.key not in ("", key):
            raise PermissionDeniedError(
                "a renewal must use the key of the current certificate. To get a certificate for a new key, run "
                "`nomadpy cluster join`"
            )
        certificate = self._signed(request.signing_request, role, context.peer.node_pool)
        return joining.Renewed(certificate=certificate)

    def _signed(self, signing_request: bytes, role: joining.JoinRole, node_pool: str) -> bytes:
        core, ca = self._core, self._signer()
        requested = requests.names_of_request(signing_request)
        # Users trust a server by its address, so an agent must not get a certificate for that.
        reserved = self._hosts_of_servers() if role == "client" else set()
        names = requests.names_granted(requested, reserved)
        certificate = certify(
            ca.ca_certificate_pem,
            ca.ca_key_pem,
            requests.key_of_request(signing_request),
            role,
            core.settings.region,
            names=names.dns,
            ips=names.ips,
            days=core.settings.node_certificate_ttl_s / _DAY_S,
            now_ns=core.clock.now_ns(),
            node_pool=node_pool,
        )
        snapshot = core.snapshot()
        if trusted_cas(snapshot)[:1] != (ca.ca_certificate_pem,):
            return certificate
        return certificate + unexpired(trust_state(snapshot).chain, core.clock.now_ns())

    def _hosts_of_servers(self) -> set[str]:
        known = [
            address
            for m in self._members.all()
            for address in (m.hello.rpc, m.hello.http, m.hello.name)
        ]
        known += [server.rpc for server in self._members.configuration]
        return {_host(address) for address in known}


_NONE = (
    "this cluster has no built-in CA; its certificates are issued manually with `nomadpy tls "
    "cert create`. To use join tokens, give it the CA with `nomadpy cluster import-ca`"
)


def _check_pool_token(snapshot: Snapshot, body: joining.JoinTokenRequest) -> None:
    if body.role != "client":
        raise InvalidRequestError("a token for a node pool cannot add servers")
    if body.node_pool == ALL_POOL:
        raise InvalidRequestError(f'nodes cannot join the built-in node pool "{ALL_POOL}"')
    if snapshot.node_pool(body.node_pool) is None:
        raise InvalidRequestError(
            f'node pool "{_recorded(body.node_pool)}" does not exist. Create it with `nomadpy node pool apply`'
        )
    if body.ttl and not MIN_TTL_NS <= body.ttl <= joining.POOL_TOKEN_TTL_NS:
        raise InvalidRequestError("TTL must be between 1 second and 10 years")


def _check_registration(peer: Identity, request: calls.NodeRegister) -> None:
    if peer.node_pool and peer.node_pool != (request.node.node_pool or DEFAULT_POOL):
        raise PermissionDeniedError(
            f'this host joined with a token for node pool "{peer.node_pool}", so it cannot register in another. '
            "Set client.node_pool back, or run `nomadpy cluster join` with another token"
        )


def _join_warning(snapshot: Snapshot) -> str:
    reports = [row.report for row in agent_certificates(snapshot) if row.role == "server"]
    if reports and all(report and report.verifies_users for report in reports):
        return (
            "Hosts cannot use this token while the servers set tls.verify_https_client, because they have no "
            "certificate yet. Enable ACLs, and then turn that setting off on the servers."
        )
    return ""


def _recorded(text: str) -> str:
    """Make a caller's text safe to store, log and print."""
    return one_line(text[:_MAX_NAME_LENGTH])


def _host(address: str) -> str:
    host = address.rpartition(":")[0] or address
    return host.strip("[]")


def _stub(token: joining.JoinToken) -> joining.JoinTokenStub:
    return joining.JoinTokenStub(
        id=token.id,
        role=token.role,
        expiration_time=from_ns(token.expires_ns),
        uses=token.uses,
        joined=token.joined,
        create_index=token.create_index,
        modify_index=token.modify_index,
        node_pool=token.node_pool,
    )
