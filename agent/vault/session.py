"""One task's session with an existing Vault: its token, and the secrets that were read with it.

A session outlives restarts of its task and of the agent, so neither creates new credentials. `maintain` renews the token and
the leases. A secret is replaced only by `read`, that is, while a template still uses it.
"""

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.hooks.base import HookedTask, SetupError
from nomadpy.agent.template.watches import Reading
from nomadpy.agent.vault import leases
from nomadpy.agent.vault.client import (
    Request,
    Response,
    VaultClient,
    VaultRejectedError,
    VaultUnavailableError,
)
from nomadpy.agent.vault.events import ProblemEvents
from nomadpy.agent.vault.leases import NEVER, Term
from nomadpy.agent.vault.saved_session import SavedSession, Secret, SessionFile
from nomadpy.agent.vault.secret_requests import SecretRequests
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.jobspec.template.inputs import VAULT_TOKEN, Input
from nomadpy.jobspec.template.limits import MAX_INPUTS
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import Vault
from nomadpy.runtime.backoff import Backoff, doubled
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.runtime.units import SECOND

TOKEN_FILE = "secrets/vault_token"  # noqa: S105 - a file name
MAX_BACKOFF_S = 30.0
MAX_HELD = 16 << 20
"""Characters in all responses that a session holds."""
MAX_CONCURRENT_READS = 4
"""Per task, so that one task cannot use all of the node's connections."""
TOKEN_CHECK_S = 5
"""The delay before a token is checked after Vault denies a request."""
_MAX_SLEEP_S = 60.0
"""Bounds the delay after a clock jump or a suspended host."""

SignIdentity = Callable[[Allocation, Task, str], Awaitable[str | None]]
"""Returns a new token for the task's identity with this name, or None if it has none. Raises NomadError."""


@dataclass(frozen=True, kw_only=True)
class SessionParts:
    """What all sessions on a node share. poll_s: the interval between reads of a secret without a lease."""

    sign: SignIdentity
    directories: TaskDirectories
    clock: Clock
    entropy: Entropy
    poll_s: float


class VaultSession:
    """See the module. changes: fires when the token or a secret's schedule changes."""

    def __init__(
        self,
        parts: SessionParts,
        cluster: VaultCluster,
        client: VaultClient,
        subject: HookedTask,
        key: bytes,
    ) -> None:
        """key: encrypts the saved session."""
        self._parts = parts
        self._cluster = cluster
        self._client = client
        self._subject = subject
        self._block = subject.task.vault or Vault()
        job = subject.alloc.job
        self.namespace = self._block.namespace or (job and job.vault_namespace) or cluster.namespace
        self.file = SessionFile(subject, parts.directories, parts.entropy, key)
        self.changes = ChangeNotifier()
        self.token = ""
        self.is_token_news = False
        self._term = leases.ended(0)
        self._generation = 1
        self._may_expire = False
        self._secrets: dict[Input, Secret] = {}
        self._requests = SecretRequests(
            client, self.namespace, has_certificate=bool(cluster.cert_file)
        )
        self._reading = asyncio.Semaphore(MAX_CONCURRENT_READS)
        self._backoff = Backoff(parts.entropy, first_s=1.0, most_s=MAX_BACKOFF_S)
        self._events = ProblemEvents(subject)

    # -- starting ---------------------------------------------------------------------------------

    async def start(self) -> None:
        """Get a token unless there is a valid one, and wait for as long as Vault is unavailable. Raises SetupError."""
        # Each start sees current values, but keeps the credentials that were issued for the task.
        self._secrets = {
            dependency: secret for dependency, secret in self._secrets.items() if secret.is_issued
        }
        while self._now_ns() >= self._term.replace_ns:
            try:
                await self._log_in()
            except SetupError:
                raise
            except NomadError as cause:
                self._events.failed("Waiting for a Vault token", cause)
                await asyncio.sleep(self._backoff.next_s())
        self._events.clear()
        try:
            await self._write_token()
        except DirectoryError as cause:
            raise SetupError(f"Vault: {cause.message}", recoverable=True) from cause
        await self.mark_token_delivered()

    async def restore(self) -> None:
        """Continue the session of an earlier agent process."""
        saved = await self.file.load()
        if saved is None:
            self._subject.say("The saved Vault token is missing or was changed; logging in again")
            return
        self.token, self._term, self._secrets = saved.token, saved.term, dict(saved.secrets)
        self._may_expire, self.is_token_news = saved.may_expire, saved.is_token_news

    async def mark_token_delivered(self) -> None:
        """Record that the task knows the current token."""
        self.is_token_news = False
        await self._save()

    # -- reading ----------------------------------------------------------------------------------

    async def read(self, wanted: Input, index: int) -> Reading:
        """See watches.Read. With an index, wait until the secret is due for replacement."""
        if wanted == VAULT_TOKEN:
            while index == self._generation:
                await self.changes.upcoming.wait()
            return Reading(value=self.token, index=self._generation)
        while True:
            upcoming = self.changes.upcoming
            held = self._secrets.get(wanted)
            if held is None or self._now_ns() >= held.term.replace_ns:
                break
            if not index:
                return Reading(value=held.text, index=1)
            await self._sleep_until(held.term.replace_ns, upcoming)
        try:
            async with self._reading:
                secret = await self._fetch(wanted)
        except NomadError as cause:
            if held is not None:
                self._events.failed_while_running(f"Cannot refresh {wanted}", cause)
            if cause.status == 403:
                self._check_token_soon()
            raise
        self._events.succeeded(f"Cannot refresh {wanted}")
        return Reading(value=secret.text, index=1)

    async def _fetch(self, dependency: Input) -> Secret:
        token, started_ns = self.token, self._now_ns()
        if started_ns >= self._term.expires_ns and not self._may_expire:
            # `maintain` reports why it cannot log in.
            raise VaultUnavailableError("the task's Vault token has expired")
        response = await self._requests.fetch(dependency, token)
        if token != self.token:
            # A lease would end with the old token.
            return await self._fetch(dependency)
        secret = self._scheduled(dependency, response, started_ns)
        others = (cached.text or "" for key, cached in self._secrets.items() if key != dependency)
        if sum(map(len, others)) + len(secret.text or "") > MAX_HELD:
            raise VaultRejectedError(
                f"the task's secrets are larger than {MAX_HELD >> 20} MiB in total"
            )
        self._secrets.pop(dependency, None)
        self._secrets[dependency] = secret
        while len(self._secrets) > MAX_INPUTS:
            del self._secrets[next(iter(self._secrets))]
        if secret.is_issued:
            self.changes.beat()
            await self._save()
        return secret

    def _scheduled(self, dependency: Input, response: Response | None, now_ns: int) -> Secret:
        parts, before = self._parts, self._secrets.get(dependency)
        if response is None:
            # Poll quickly at first, because someone may be creating the secret right now.
            waited_s = before.term.duration_s if before and before.text is None else 0
            wait_s = max(1, doubled(waited_s, min(MAX_BACKOFF_S, parts.poll_s)))
            term = msgspec.structs.replace(leases.polled(now_ns, wait_s), duration_s=int(wait_s))
            return Secret(text=None, term=term)
        is_issued = bool(dependency.body or response.lease_id or response.auth)
        text = response.text
        # Each response has a new request ID, which must not count as a change.
        if not is_issued and before and before.text and Response(before.text).data == response.data:
            text = before.text
        return Secret(
            text=text,
            term=leases.of_secret(response, now_ns, parts.poll_s, self._jitter()),
            is_issued=is_issued,
            lease_id=response.lease_id,
            token=response.auth.client_token if response.auth else "",
        )

    # -- renewing ---------------------------------------------------------------------------------

    async def maintain(self) -> None:
        """Renew the token and the leases, and replace the token when it cannot be renewed. Runs until canceled."""
        while True:
            self._follow_clock()
            upcoming = self.changes.upcoming
            renew_ns, replace_ns = self._term.renew_ns, self._term.replace_ns
            if self._may_expire:
                renew_ns = replace_ns = NEVER
            lease_ns, dependency = min(
                (
                    (secret.term.renew_ns, dependency)
                    for dependency, secret in self._secrets.items()
                ),
                default=(NEVER, None),
            )
            now_ns = self._now_ns()
            if now_ns >= replace_ns:
                await self._replace_token()
            elif now_ns >= renew_ns:
                self._term = await self._renewed(self._term, self.token, "")
                await self._save()
            elif now_ns >= lease_ns and dependency is not None:
                await self._renew_secret(dependency)
            else:
                await self._sleep_until(min(renew_ns, replace_ns, lease_ns), upcoming)

    def _follow_clock(self) -> None:
        now_ns = self._now_ns()
        self._term = leases.rewound(self._term, now_ns, self._parts.poll_s)
        for dependency, held in self._secrets.items():
            if (term := leases.rewound(held.term, now_ns, self._parts.poll_s)) is not held.term:
                self._secrets[dependency] = msgspec.structs.replace(held, term=term)
                self.changes.beat()

    async def _renew_secret(self, dependency: Input) -> None:
        held = self._secrets[dependency]
        term = await self._renewed(held.term, held.token or self.token, held.lease_id)
        if self._secrets.get(dependency) is held:
            self._secrets[dependency] = msgspec.structs.replace(held, term=term)
            self.changes.beat()
            await self._save()

    async def _renewed(self, term: Term, token: str, lease_id: str) -> Term:
        """Renew a lease, or without one the token itself, and return its new schedule."""
        path = "sys/leases/renew" if lease_id else "auth/token/renew-self"
        body = {"increment": term.duration_s, **({"lease_id": lease_id} if lease_id else {})}
        request = Request("PUT", path, "", json.dumps(body), token, self.namespace)
        started_ns = self._now_ns()
        try:
            response = await self._client.call(request)
        except VaultUnavailableError as cause:
            self._events.failed_while_running("Cannot renew a lease", cause)
            return leases.postponed(term, self._now_ns(), self._backoff.next_s())
        except VaultRejectedError as cause:
            description = "a secret's lease" if lease_id else "a token"
            self._subject.say(
                f"Vault did not renew {description}, so it is replaced: {cause.message}"
            )
            if lease_id:
                self._check_token_soon()
            return leases.ended(started_ns)
        self._events.succeeded("Cannot renew a lease")
        self._backoff.reset()
        granted_s = response.auth.lease_duration if response.auth else response.lease_duration_s
        return leases.renewed(term, started_ns, granted_s, self._jitter())

    def _check_token_soon(self) -> None:
        """Vault returns the same status for a revoked token as for a missing permission. A renewal tells them apart."""
        soon_ns = self._now_ns() + TOKEN_CHECK_S * SECOND
        if soon_ns < self._term.renew_ns < NEVER:
            self._term = msgspec.structs.replace(self._term, renew_ns=soon_ns)
            self.changes.beat()

    async def _replace_token(self) -> None:
        try:
            await self._log_in()
        except NomadError as cause:
            self._events.failed_while_running("Cannot replace the Vault token", cause)
            await asyncio.sleep(self._backoff.next_s())
            return
        self._events.succeeded("Cannot replace the Vault token")
        try:
            await self._write_token()
        except DirectoryError as cause:
            self._subject.say(f"Cannot update the Vault token file: {cause.message}")
        self.is_token_news = True
        await self._save()
        self.changes.beat()

    async def _log_in(self) -> None:
        """Raises SetupError if the login is rejected, and another NomadError if Vault or the servers are unavailable."""
        subject, cluster = self._subject, self._cluster
        name = f"vault_{cluster.name}"
        jwt = await self._parts.sign(subject.alloc, subject.task, name)
        if not jwt:
            raise SetupError(
                f'the task has no identity "{name}" to log in to Vault with. Add a default_identity block to the '
                "servers' vault block, or that identity block to the task",
                recoverable=True,
            )
        role = self._block.role or cluster.create_from_role
        path = f"auth/{cluster.jwt_auth_backend_path.strip('/')}/login"
        body = json.dumps({"jwt": jwt, "role": role})
        started_ns = self._now_ns()
        try:
            response = await self._client.call(Request("PUT", path, "", body, "", self.namespace))
        except VaultRejectedError as cause:
            role_description = f'role "{role}"' if role else "the default role"
            raise SetupError(
                f"cannot log in to Vault at {path} with {role_description}: {cause.message}. "
                "`nomadpy setup vault` creates the auth method and a default role",
                recoverable=True,
            ) from cause
        auth = response.auth
        if auth is None or not auth.client_token:
            raise VaultUnavailableError("Vault's login response has no token")
        self.token = auth.client_token
        self._generation += 1
        self._term = leases.granted(
            started_ns, auth.lease_duration, self._jitter(), renewable=auth.renewable
        )
        # As in Nomad, a token that cannot be renewed expires without restarting the task.
        self._may_expire = bool(self._block.allow_token_expiration) or not auth.renewable
        self._backoff.reset()
        # Leases and child tokens end with the token that created them.
        for dependency, secret in self._secrets.items():
            if secret.lease_id or secret.token:
                self._secrets[dependency] = msgspec.structs.replace(
                    secret, term=leases.ended(started_ns)
                )

    # -- files ------------------------------------------------------------------------------------

    async def _write_token(self) -> None:
        task = self._subject.task
        if not self._block.disable_file:
            await self._parts.directories.write(
                self._subject.alloc.id,
                task.name,
                TOKEN_FILE,
                self.token.encode(),
                mode=0o644,
                user=task.user,
            )

    async def _save(self) -> None:
        session = SavedSession(
            token=self.token,
            term=self._term,
            may_expire=self._may_expire,
            is_token_news=self.is_token_news,
            secrets=[
                (dependency, secret)
                for dependency, secret in self._secrets.items()
                if secret.is_issued
            ],
        )
        try:
            await self.file.save(session)
        except DirectoryError as cause:
            self._events.failed("Vault leases will not survive a client restart", cause)

    async def _sleep_until(self, due_ns: int, upcoming: asyncio.Event) -> None:
        with contextlib.suppress(TimeoutError):
            wait_s = max((due_ns - self._now_ns()) / SECOND, 0.001)
            async with asyncio.timeout(min(wait_s, _MAX_SLEEP_S)):
                await upcoming.wait()

    def _now_ns(self) -> int:
        return self._parts.clock.now_ns()

    def _jitter(self) -> float:
        return self._parts.entropy.uniform(0.0, 1.0)
