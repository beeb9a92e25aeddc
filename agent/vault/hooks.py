"""Log a task in to Vault before it starts, and notify it when its token is replaced."""

from nomadpy.agent.hooks.base import (
    AllocHook,
    HookedAlloc,
    HookedTask,
    HookState,
    Prepared,
    SetupError,
    TaskHook,
)
from nomadpy.agent.vault.session import VaultSession
from nomadpy.agent.vault.task_vaults import TaskVaults

_NEW_TOKEN = "Vault: new Vault token acquired"  # noqa: S105 - Nomad's event text


class AllocVaultHook(AllocHook):
    """Drops the sessions that are kept for task restarts."""

    name = "vault"

    def __init__(self, vaults: TaskVaults) -> None:
        self._vaults = vaults

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        self._vaults.forget(subject.alloc.id)


class VaultHook(TaskHook):
    """Its state is the key of the saved session. The built-in mode has no session; see agent/vault/api_hook.py."""

    name = "vault"

    def __init__(self, vaults: TaskVaults) -> None:
        self._vaults = vaults

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if subject.task.vault is None or self._vaults.cluster_of(subject).builtin:
            return Prepared()
        self._vaults.stop_renewing(subject)
        session = await self._session(subject, state)
        await state.save(session.file.key)
        await session.start()
        self._vaults.start_renewing(subject)
        return _variables(subject, session)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if not state.saved:
            return Prepared()
        try:
            if self._vaults.cluster_of(subject).builtin:
                raise SetupError("this node now reads secrets from variables")
        except SetupError as cause:
            subject.say(f"The task's Vault token is no longer renewed: {cause.message}")
            return Prepared()
        return _variables(subject, await self._session(subject, state))

    async def run(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        block, session = subject.task.vault, self._vaults.find(subject)
        if block is None or session is None:
            return
        self._vaults.start_renewing(subject)
        while True:
            upcoming = session.changes.upcoming
            if session.is_token_news:
                if block.change_mode == "signal":
                    subject.signal(block.change_signal or "SIGHUP", _NEW_TOKEN)
                elif block.change_mode != "noop":
                    # The next start records the delivery; until then, a new agent process would also restart the task.
                    subject.restart(_NEW_TOKEN)
                    return
                await session.mark_token_delivered()
            await upcoming.wait()

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        self._vaults.stop_renewing(subject)

    async def _session(self, subject: HookedTask, state: HookState) -> VaultSession:
        is_new = self._vaults.find(subject) is None
        session = self._vaults.session(subject, state.saved)
        if is_new and state.saved:
            await session.restore()
        return session


def _variables(subject: HookedTask, session: VaultSession) -> Prepared:
    block = subject.task.vault
    if block is None or block.env is False:
        return Prepared()
    variables = {"VAULT_TOKEN": session.token, "VAULT_NAMESPACE": session.namespace}
    return Prepared(env={name: value for name, value in variables.items() if value})
