"""Give a task a Consul token of its own, if it has the identity `consul_default`."""

import asyncio
import functools

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.consul.tokens import ConsulTokens, Workload
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.task_env import group_of
from nomadpy.models.jobs.task_blocks import CONSUL_IDENTITY
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import InvalidRequestError, NomadError, PermissionDeniedError

log = logs.get(__name__)

TOKEN_PATH = "secrets/consul_token"  # noqa: S105 - a file name


class TaskLogins:
    """Decides which tasks log in."""

    def __init__(self, tokens: ConsulTokens, credentials: Credentials, auth_method: str) -> None:
        self.tokens = tokens
        self._credentials = credentials
        self._auth_method = auth_method

    def workload(self, subject: HookedTask) -> Workload | None:
        """Return None for a task that cannot have the identity: it has neither a `consul` block nor that `identity` block."""
        alloc, task = subject.alloc, subject.task
        has_identity = any(identity.name == CONSUL_IDENTITY for identity in task.identities or ())
        if not (has_identity or task.consul or group_of(alloc).consul):
            return None
        sign = functools.partial(self._credentials.named_identity, alloc, task, CONSUL_IDENTITY)
        return Workload(alloc.id, f"task_{task.name}", self._auth_method, sign)


class ConsulHook(TaskHook):
    """Provides the token as a file and as variables. The agent's own token is never given to a task."""

    name = "consul"

    def __init__(self, logins: TaskLogins, directories: TaskDirectories, entropy: Entropy) -> None:
        self._logins = logins
        self._directories = directories
        self._entropy = entropy

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook. Waits while Consul or the servers are unreachable."""
        workload = self._logins.workload(subject)
        token = await self._token(subject, workload) if workload else ""
        if token:
            task = subject.task
            try:
                await self._directories.write(
                    subject.alloc.id,
                    task.name,
                    TOKEN_PATH,
                    token.encode(),
                    mode=0o600,
                    user=task.user,
                )
            except DirectoryError as cause:
                raise SetupError(
                    f"failed to write {TOKEN_PATH}: {cause.message}", recoverable=True
                ) from cause
        return _variables(token)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        workload = self._logins.workload(subject)
        return _variables(
            self._logins.tokens.cached(workload.alloc_id, workload.name) if workload else ""
        )

    async def _token(self, subject: HookedTask, workload: Workload) -> str:
        tokens, backoff, reported = self._logins.tokens, Backoff(self._entropy), ""
        try:
            await tokens.revalidate(workload)
        except NomadError as error:
            # A task that has a token can restart during an outage.
            log.debug("failed to validate Consul token", error=error.message)
        while True:
            try:
                return await tokens.get(workload)
            except (InvalidRequestError, PermissionDeniedError) as cause:
                raise SetupError(
                    f'failed to log in to Consul with auth method "{workload.auth_method}": {cause.message}',
                    recoverable=True,
                ) from cause
            except NomadError as cause:
                if cause.message != reported:
                    reported = cause.message
                    subject.say(f"Waiting for a Consul token: {reported}")
                await asyncio.sleep(backoff.next_s())


def _variables(token: str) -> Prepared:
    return Prepared(
        env=dict.fromkeys(("CONSUL_HTTP_TOKEN", "CONSUL_TOKEN"), token) if token else {}
    )
