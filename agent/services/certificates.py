"""Fetch a task's certificate and workload identity tokens before it starts, and keep them renewed.

The private key is generated on this node and never leaves it. A certificate is renewed after two thirds of its
lifetime; see tokens.py for tokens. Each file is replaced atomically, `cert.pem` last, so a reader that finds a
mismatch with `key.pem` should read again. The servers decide which identity a task gets, based on the node's
allocation.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.services.tokens import DEFAULT_IDENTITY, Changed, Lives, TaskTokens
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import (
    ServiceRef,
    SignedIdentity,
    SignIdentitiesReply,
    SignIdentitiesRequest,
    TaskCertificateReply,
    TaskCertificateRequest,
)
from nomadpy.models.jobs.task import Task
from nomadpy.pki.certificate_authority import UNREADABLE
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import allocs
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    DefiniteError,
    NoLeaderError,
    NomadError,
    NotFoundError,
    NotLeaderError,
    PermissionDeniedError,
    UnreachableError,
    UnsupportedError,
)
from nomadpy.runtime.event_loop.clock_jumps import is_future, sleep_unless_jump
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

CERTIFICATE = "secrets/task-cert.pem"
KEY = "secrets/task-key.pem"
BUNDLE = "secrets/task-ca.pem"

_CALL_TIMEOUT_S = 10.0


class CredentialsError(DefiniteError):
    """The task's credentials could not be issued. If `recoverable` is true, a retry may succeed."""

    code = "credentials"

    def __init__(self, message: str, *, recoverable: bool) -> None:
        super().__init__(message, recoverable=recoverable)
        self.recoverable = recoverable


class NodeProof(msgspec.Struct, frozen=True, kw_only=True):
    """The node ID and secret that servers require before issuing task credentials."""

    node_id: str
    secret_id: str

    def __repr__(self) -> str:
        """Omit the secret."""
        return f"NodeProof(node_id={self.node_id!r})"


class Credentials(Protocol):
    """Provides credentials to tasks."""

    async def prepare(
        self,
        alloc: Allocation,
        task: Task,
        waiting: Callable[[str], None],
        lives: Lives | None = None,
    ) -> dict[str, str]:
        """Write the credentials and return the task's environment variables. Raises CredentialsError.

        lives: records when tokens are due. waiting: called once, with a message for the user, while retrying
        unreachable servers.
        """
        ...

    async def keep(
        self, alloc: Allocation, task: Task, changed: Changed, lives: Lives | None = None
    ) -> None:
        """Renew the credentials until canceled."""
        ...

    async def identity(self, alloc: Allocation, task: Task) -> str:
        """Return a new token for the task's default identity. Raises NomadError, including if it has none."""
        ...

    async def named_identity(self, alloc: Allocation, task: Task, name: str) -> str | None:
        """Return a new token for an identity such as `vault_default`, or None if the task has none. Raises NomadError."""
        ...

    async def service_identity(
        self, alloc: Allocation, task_name: str, service: ServiceRef
    ) -> str | None:
        """Return a new token for a service, or None if it has no identity. task_name: "" for a group's. Raises NomadError."""
        ...


class NoCredentials:
    """Provides no credentials, for clusters without a CA and for the simulator."""

    async def prepare(
        self,
        alloc: Allocation,  # noqa: ARG002
        task: Task,  # noqa: ARG002
        waiting: Callable[[str], None],  # noqa: ARG002
        lives: Lives | None = None,  # noqa: ARG002
    ) -> dict[str, str]:
        """See Credentials."""
        return {}

    async def keep(
        self,
        alloc: Allocation,  # noqa: ARG002
        task: Task,  # noqa: ARG002
        changed: Changed,  # noqa: ARG002
        lives: Lives | None = None,  # noqa: ARG002
    ) -> None:
        """See Credentials."""
        await asyncio.get_running_loop().create_future()

    async def identity(self, alloc: Allocation, task: Task) -> str:  # noqa: ARG002
        """See Credentials."""
        raise UnsupportedError("this client does not support workload identities")

    async def named_identity(self, alloc: Allocation, task: Task, name: str) -> str | None:  # noqa: ARG002
        """See Credentials."""
        return None

    async def service_identity(
        self,
        alloc: Allocation,  # noqa: ARG002
        task_name: str,  # noqa: ARG002
        service: ServiceRef,  # noqa: ARG002
    ) -> str | None:
        """See Credentials."""
        return None


class ServerCredentials:
    """Credentials signed by the servers."""

    def __init__(
        self,
        caller: Caller,
        proof: Callable[[], NodeProof],
        directories: TaskDirectories,
        clock: Clock,
        entropy: Entropy,
        *,
        certificates: bool = True,
        wait_s: float = 300.0,
    ) -> None:
        """certificates: False gives tokens only. wait_s: how long a start may wait for servers."""
        self._caller = caller
        self._proof = proof
        self._directories = directories
        self._clock = clock
        self._entropy = entropy
        self._certificates = certificates
        self._wait_s = wait_s
        self._tokens = TaskTokens(self._sign, directories, clock, entropy)

    async def prepare(
        self,
        alloc: Allocation,
        task: Task,
        waiting: Callable[[str], None],
        lives: Lives | None = None,
    ) -> dict[str, str]:
        """See Credentials."""
        variables: dict[str, str] = {}
        reported = False
        deadline = self._clock.monotonic() + self._wait_s
        backoff = Backoff(self._entropy, first_s=1.0)
        while True:
            try:
                variables.update(await self._tokens.put(alloc, task, lives or Lives()))
                if await self._certificate(alloc, task):
                    variables.update(await self._certificate_variables(alloc, task))
                return variables
            except NomadError as cause:
                if not _may_pass(cause):
                    raise CredentialsError(
                        f"credentials for task {task.name!r}: {cause.message}", recoverable=False
                    ) from cause
                remaining_s = deadline - self._clock.monotonic()
                if remaining_s <= 0:
                    raise CredentialsError(
                        f"timed out getting credentials for task {task.name!r} after "
                        f"{self._wait_s:g}s: {cause.message}",
                        recoverable=True,
                    ) from cause
                if not reported:
                    waiting(f"Waiting for servers to sign the task's credentials: {cause.message}")
                    reported = True
                await asyncio.sleep(min(backoff.next_s(), remaining_s))

    async def keep(
        self, alloc: Allocation, task: Task, changed: Changed, lives: Lives | None = None
    ) -> None:
        """See Credentials."""
        async with asyncio.TaskGroup() as group:
            if self._certificates:
                group.create_task(
                    self._keep_certificate(alloc, task), name=f"certificate {alloc.id}/{task.name}"
                )
            group.create_task(
                self._tokens.keep(alloc, task, lives or Lives(), changed),
                name=f"tokens {alloc.id}/{task.name}",
            )

    async def identity(self, alloc: Allocation, task: Task) -> str:
        """See Credentials."""
        token = await self.named_identity(alloc, task, DEFAULT_IDENTITY)
        if token is None:
            raise NotFoundError(f"task {task.name!r} has no default identity")
        return token

    async def named_identity(self, alloc: Allocation, task: Task, name: str) -> str | None:
        """See Credentials."""
        signed = await self._request(alloc, task.name, name=name)
        return next(
            (token.jwt for token in signed if (token.name or DEFAULT_IDENTITY) == name), None
        )

    async def service_identity(
        self, alloc: Allocation, task_name: str, service: ServiceRef
    ) -> str | None:
        """See Credentials."""
        signed = await self._request(alloc, task_name, service=service)
        return next(
            (token.jwt for token in signed if token.name.startswith("consul-service_")), None
        )

    # -- the certificate --------------------------------------------------------------------------

    async def _certificate(self, alloc: Allocation, task: Task) -> bool:
        """Ensure that the certificate is not due for renewal. Returns False if the cluster does not issue certificates."""
        if not self._certificates:
            return False
        if await self._due_in_s(alloc, task) > 0:
            return True
        try:
            await self._issue(alloc, task)
        except UnsupportedError as cause:
            log.warning(
                "servers do not issue task certificates", task=task.name, error=cause.message
            )
            return False
        return True

    async def _due_in_s(self, alloc: Allocation, task: Task) -> float:
        """Return the seconds until two thirds of the certificate's lifetime have passed; 0 or less if it is unusable."""
        try:
            pem = await self._directories.read(alloc.id, task.name, CERTIFICATE)
            key_pem = pem and await self._directories.read(alloc.id, task.name, KEY)
        except OSError as cause:
            # The sector is unreadable, but a new certificate is written to different blocks.
            log.warning("failed to read task certificate", alloc_id=alloc.id, error=str(cause))
            return 0.0
        if not pem or not key_pem:
            return 0.0
        try:
            certificate = x509.load_pem_x509_certificates(pem)[0]
            key = serialization.load_pem_private_key(key_pem, password=None)
        except (*UNREADABLE, IndexError):
            return 0.0
        if key.public_key() != certificate.public_key():
            return 0.0
        begin = certificate.not_valid_before_utc.timestamp()
        end = certificate.not_valid_after_utc.timestamp()
        if is_future(round(begin * SECOND), self._clock.now_ns()):
            return 0.0
        return begin + (end - begin) * 2 / 3 - self._clock.now_ns() / SECOND

    async def _issue(self, alloc: Allocation, task: Task) -> None:
        key, csr = key_and_request(f"{alloc.job_id}/{alloc.task_group}/{task.name}")
        proof = self._proof()
        reply: TaskCertificateReply = await self._caller.call(
            allocs.SIGN_CERTIFICATE,
            TaskCertificateRequest(
                node_id=proof.node_id,
                secret_id=proof.secret_id,
                alloc_id=alloc.id,
                task=task.name,
                csr_pem=csr,
            ),
            timeout_s=_CALL_TIMEOUT_S,
        )
        # Write the certificate last, so a reader that sees a new one also finds its key and roots.
        for name, data, mode in (
            (BUNDLE, reply.bundle_pem, 0o644),
            (KEY, key, 0o600),
            (CERTIFICATE, reply.certificate_pem, 0o644),
        ):
            await self._directories.write(
                alloc.id, task.name, name, data, mode=mode, user=task.user
            )
        log.debug("task certificate issued", alloc_id=alloc.id, task=task.name)

    async def _keep_certificate(self, alloc: Allocation, task: Task) -> None:
        backoff = Backoff(self._entropy, first_s=1.0)
        while True:
            due = await self._due_in_s(alloc, task)
            if due > 0:
                backoff.reset()
                await sleep_unless_jump(self._clock, min(due, 3600.0))
                continue
            try:
                await self._issue(alloc, task)
            except UnsupportedError:
                return
            except NomadError as cause:
                log.warning(
                    "failed to renew task certificate",
                    alloc_id=alloc.id,
                    task=task.name,
                    error=cause.message,
                )
            # A new certificate is due immediately while this clock and the server's disagree.
            if await self._due_in_s(alloc, task) <= 0:
                await asyncio.sleep(backoff.next_s())

    async def _certificate_variables(self, alloc: Allocation, task: Task) -> dict[str, str]:
        top = self._directories.paths(alloc.id, task.name).task
        pem = await self._directories.read(alloc.id, task.name, CERTIFICATE)
        return {
            "NOMAD_TASK_CERT_FILE": f"{top}/{CERTIFICATE}",
            "NOMAD_TASK_KEY_FILE": f"{top}/{KEY}",
            "NOMAD_TASK_CA_FILE": f"{top}/{BUNDLE}",
            "NOMAD_SPIFFE_ID": spiffe_id(pem or b""),
        }

    async def _sign(self, alloc: Allocation, task: Task) -> list[SignedIdentity]:
        return await self._request(alloc, task.name)

    async def _request(
        self,
        alloc: Allocation,
        task_name: str,
        *,
        name: str = "",
        service: ServiceRef | None = None,
    ) -> list[SignedIdentity]:
        proof = self._proof()
        reply: SignIdentitiesReply = await self._caller.call(
            allocs.SIGN_IDENTITIES,
            SignIdentitiesRequest(
                node_id=proof.node_id,
                secret_id=proof.secret_id,
                alloc_id=alloc.id,
                task=task_name,
                name=name,
                service=service,
            ),
            timeout_s=_CALL_TIMEOUT_S,
        )
        return reply.identities


def spiffe_id(certificate_pem: bytes) -> str:
    """Return the SPIFFE ID from a certificate's SANs, or ""."""
    try:
        certificate = x509.load_pem_x509_certificates(certificate_pem)[0]
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (*UNREADABLE, IndexError, x509.ExtensionNotFound):
        return ""
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return next((uri for uri in uris if uri.startswith("spiffe://")), "")


def _may_pass(error: NomadError) -> bool:
    """Whether the error is temporary."""
    if isinstance(error, NoLeaderError | NotLeaderError | UnreachableError):
        return True
    # A server that has not applied our allocation yet does not know it.
    if isinstance(error, NotFoundError | PermissionDeniedError):
        return True
    return not isinstance(error, DefiniteError)


def key_and_request(name: str) -> tuple[bytes, bytes]:
    """Generate a key and a CSR. name: informational, since servers use only the key."""
    key = ec.generate_private_key(ec.SECP256R1())
    # A common name has at most 64 bytes, and may not end within a character.
    short = name.encode()[-64:].decode(errors="ignore")
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, short)])
    request = (
        x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    )
    key_pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return key_pem, request.public_bytes(serialization.Encoding.PEM)
