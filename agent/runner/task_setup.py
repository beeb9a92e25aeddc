"""Prepare a task to start: run its hooks, and build its environment and driver config.

Also implements HookedTask, the view of the task that hooks get.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Callable, Mapping

import msgspec

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import (
    AssignsUsers,
    BuiltInHealth,
    Driver,
    DriverNetwork,
    ExecInput,
    ExecOutput,
    ExitResult,
    HandsOnVariables,
    HasDefaultUser,
    HasOwnFiles,
    JoinsNetworks,
    MapsPorts,
    MeasuresProcesses,
    ReportsHealth,
    TaskConfig,
    TaskPaths,
    UsesCgroups,
)
from nomadpy.agent.drivers.cleanup import KeepsFiles
from nomadpy.agent.hooks.base import HookedAlloc, HookNetwork, Prepared, SetupError, combined
from nomadpy.agent.hooks.executor import HookWalk
from nomadpy.agent.protection.share import default_process_limit
from nomadpy.agent.runner import events
from nomadpy.agent.runner import task_messages as messages
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.pause import TaskPause
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.agent.variable_access import explain_denial
from nomadpy.models.allocations.allocation import Allocation, is_of_run
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.calls import Read
from nomadpy.models.calls.images import RegistryLogin
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.models.image_pins import pulled_pin
from nomadpy.models.images import LoadPlan
from nomadpy.models.jobs.stack_meta import is_converted, keeps_container_files
from nomadpy.models.jobs.task import Task
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import NomadError, PermissionDeniedError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
lazy from nomadpy.agent.drivers.supervisor.process import cgroup_pids

_VOLUME_BIND = re.compile(r"\.\./alloc/(data|tmp|scratch)[/:]")


class _Variable(msgspec.Struct, rename={"items": "Items"}):
    """The fields of a variable that drivers need."""

    items: dict[str, str] = {}


class TaskSetup:
    """Turns a task definition into a driver config."""

    def __init__(
        self,
        context: RunnerContext,
        alloc: Allocation,
        task: Task,
        shared: HookWalk[HookedAlloc],
        states: Mapping[str, bytes],
        post: Callable[[messages.Event], None],
    ) -> None:
        """shared: the allocation's hooks. states: the task's hook states from an earlier agent process.

        post: sends an event to the task's state machine.
        """
        self._context = context
        self.pause = TaskPause()
        self.alloc = alloc
        self._user_as_written = task.user
        self.task = self._with_user(task)
        self.network: DriverNetwork | None = None
        self.started_at = ZERO_TIME
        self.restarts_for_user = False
        self.restarts_as_failed = False
        self.exit_result: ExitResult | None = None
        self.updates = ChangeNotifier()
        self._shared = shared
        self._post = post

        async def put(hook: str, state: bytes) -> None:
            await context.state.put_hook(alloc.id, task.name, hook, state)

        label = f"{alloc.id}/{task.name}"
        self.hooks = HookWalk(context.hooks.tasks, self, label, states, put)

    # -- HookedTask --------------------------------------------------------------------------------

    @property
    def paths(self) -> TaskPaths:
        """See HookedTask."""
        return self._context.directories.paths(self.alloc.id, self.task.name)

    @property
    def built_in_health(self) -> BuiltInHealth | None:
        """See HookedTask."""
        driver = self.driver()
        if not isinstance(driver, ReportsHealth):
            return None
        return driver.built_in_health(f"{self.alloc.id}/{self.task.name}")

    async def process_ids(self) -> list[int]:
        """See HookedTask."""
        driver, task_id = self.driver(), f"{self.alloc.id}/{self.task.name}"
        if not isinstance(driver, UsesCgroups):
            return []
        if cgroups := driver.cgroups_of(task_id):
            return await asyncio.to_thread(cgroup_pids, cgroups)
        if isinstance(driver, MeasuresProcesses):
            with contextlib.suppress(NomadError):  # The task may have just exited.
                return sorted(map(int, (await driver.usage(task_id)).pids or ()))
        return []

    @property
    def alloc_network(self) -> HookNetwork | None:
        """See HookedTask."""
        return self._shared.prepared.network

    @property
    def prepared(self) -> Prepared:
        """See HookedTask."""
        return combined((self._shared.prepared, self.hooks.prepared))

    async def environment(self) -> TaskEnvironment:
        """See HookedTask."""
        driver, prepared = self.driver(), self.prepared
        inherited: dict[str, str] = {}
        if isinstance(driver, HandsOnVariables):
            inherited = await asyncio.to_thread(driver.inherited, self.task.user)
        return task_env.build(
            self.alloc,
            self.task,
            self._context.node(),
            self.paths,
            region=self._context.region,
            extra=prepared.env,
            chosen=prepared.chosen_env,
            more_names=prepared.names,
            devices=prepared.device_env,
            seen=driver.seen(self.paths) if isinstance(driver, HasOwnFiles) else None,
            inherited=inherited,
            ports_inside=driver.ports_inside(self.task.config or {})
            if isinstance(driver, MapsPorts)
            else {},
        )

    async def read(self, method: Method[Read, Answer], request: Read) -> Answer:
        """See HookedTask."""
        return await self._context.reads.read(self.alloc, self.task, method, request)

    def say(
        self, message: str, *, kind: str = "", details: Mapping[str, str] | None = None
    ) -> None:
        """See HookedTask."""
        now_ns = self._context.clock.now_ns()
        self._post(messages.Note(event=events.hook_message(now_ns, message, kind, details)))

    def restart(self, reason: str, *, failed: bool = False) -> None:
        """See HookedTask."""
        self._post(messages.Restart(reason=reason, failed=failed))

    def exec(
        self, command: list[str], inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """See HookedTask."""
        task_id = f"{self.alloc.id}/{self.task.name}"
        return self.pause.deferred(
            lambda: self.driver().exec(task_id, command, tty=False, inputs=inputs)
        )

    def signal(self, signal: str, reason: str = "") -> None:
        """See HookedTask."""
        self._post(messages.Signal(signal=signal, reason=reason))

    # -- Preparing ---------------------------------------------------------------------------------

    def tell(self, message: str) -> None:
        """See Preparing."""
        now_ns = self._context.clock.now_ns()
        self._post(messages.Note(event=events.driver_message(now_ns, message)))

    async def variable(self, path: str) -> dict[str, str]:
        """See Preparing."""
        options = QueryOptions(namespace=self.alloc.namespace)
        try:
            reply = await self.read(variables.GET, Read(id=path, options=options))
        except PermissionDeniedError as cause:
            reason = explain_denial(self.alloc, path, self.alloc.namespace)
            raise PermissionDeniedError(reason) from cause
        return msgspec.json.decode(reply.body, type=_Variable).items

    async def image_archive(self, reference: str, tag: str) -> AsyncIterator[bytes]:
        """See Preparing."""
        return await self._context.image_archive(self.alloc.id, reference, tag)

    async def partial_archive(
        self, reference: str, tag: str, plan: LoadPlan
    ) -> AsyncIterator[bytes]:
        """See ProvidesImages."""
        return await self._context.image_archive(self.alloc.id, reference, tag, plan)

    async def registry_login(self, image: str) -> RegistryLogin:
        """See ProvidesImages."""
        login = self._context.registry_login
        return await login(self.alloc.id, image) if login else RegistryLogin()

    # -- for the runner ---------------------------------------------------------------------------

    def update(self, alloc: Allocation, task: Task) -> None:
        """Apply an in-place update."""
        self.alloc, self.task = alloc, self._with_user(task)
        self.updates.beat()

    def driver(self) -> Driver:
        """The task's driver. Raises SetupError when this node does not have it."""
        driver = self._context.drivers.get(self.task.driver)
        if driver is None:
            raise SetupError(f'driver "{self.task.driver}" not found on this node')
        return driver

    @property
    def keeps_files(self) -> bool:
        """Whether a restart keeps what the task wrote outside its mounts. An attached task runs only once."""
        job = self.alloc.job
        return (
            job is not None
            and keeps_container_files(job.meta)
            and not (self.task.config or {}).get("attach")
            and isinstance(self._context.drivers.get(self.task.driver), KeepsFiles)
        )

    async def prepare(self, attempt: int) -> TaskConfig:
        """Prepare a start. attempt: the start number, from 1. Raises NomadError, leaving nothing behind."""
        context, task = self._context, self.task
        self.exit_result = None
        await self._shared.until_ready()
        driver = self.driver()
        if attempt == 1:
            now_ns = context.clock.now_ns()
            self._post(messages.Note(event=events.setup(now_ns, "Building Task Directory")))
        if isinstance(driver, AssignsUsers) and not self._user_as_written:
            await driver.assign_user(self.paths, stable=bool(task_env.group_of(self.alloc).volumes))
            task = self.task = self._with_user(msgspec.structs.replace(self.task, user=""))
        context.denied_users.check(task.driver, task.user)
        await context.directories.build(self.alloc.id, task.name, task.user)
        await self.hooks.prepare()
        try:
            environment = await self.environment()
            _check_secrets(environment, self.task)
            config = self._config(environment, attempt)
            # The user may come from a secret or a template, which only the hooks provide.
            context.denied_users.check(task.driver, config.user)
            if unknown := unknown_names(environment, task):
                self.say(unknown)
            if problems := driver.validate(config.config):
                raise SetupError(f"failed to parse config: {'; '.join(problems)}")
            if config.network_namespace and not isinstance(driver, JoinsNetworks):
                raise SetupError(f'driver "{driver.name}" does not support group networks')
        except Exception:
            await self.hooks.stop()
            raise
        return config

    async def present_config(self, attempt: int) -> TaskConfig:
        """Reconstruct, as far as possible, the config of a task that an earlier agent process started."""
        await self.hooks.restore()
        return await self.current_config(attempt)

    async def current_config(self, attempt: int) -> TaskConfig:
        """Return the config of a running task, including its in-place updates."""
        return self._config(await self.environment(), attempt)

    def _with_user(self, task: Task) -> Task:
        """The task with the user that it will run as, who owns its files."""
        if "${" in task.user:
            node, region = self._context.node(), self._context.region
            paths = self._context.directories.paths(self.alloc.id, task.name)
            environment = task_env.build(self.alloc, task, node, paths, region=region, extra={})
            return msgspec.structs.replace(task, user=environment.resolve(task.user))
        driver = self._context.drivers.get(task.driver)
        if task.user or not isinstance(driver, HasDefaultUser):
            return task
        paths = self._context.directories.paths(self.alloc.id, task.name)
        assigned = driver.assigned_user(paths) if isinstance(driver, AssignsUsers) else ""
        return msgspec.structs.replace(task, user=assigned or driver.default_user)

    def _config(self, environment: TaskEnvironment, attempt: int) -> TaskConfig:
        alloc, task, node = self.alloc, self.task, self._context.node()
        prepared = self.prepared
        config = environment.resolve_all(task.config or {})
        assert isinstance(config, dict)
        driver = self.driver()
        if isinstance(driver, HasOwnFiles):
            for key in driver.host_keys & config.keys():
                config[key] = environment.resolve_on_host((task.config or {})[key])
        log_config = task.log_config
        pin = pulled_pin(task)
        return TaskConfig(
            id=f"{alloc.id}/{task.name}",
            alloc_id=alloc.id,
            task=task.name,
            namespace=alloc.namespace,
            job_id=alloc.job_id,
            group=alloc.task_group,
            node_id=node.id,
            node_name=node.name,
            attempt=attempt,
            config=config,
            env=environment.variables,
            # `task.user` is already resolved, and a second pass would expand the values in it.
            user=environment.resolve(self._user_as_written) or task.user,
            resources=task_env.task_resources(alloc, task.name),
            ports=task_env.ports_of(alloc, task.name),
            mounts=prepared.mounts,
            devices=prepared.devices,
            device_env=prepared.device_env,
            paths=self.paths,
            volumes=prepared.volumes,
            grants=prepared.grants,
            network_namespace=prepared.network.namespace if prepared.network else "",
            name_server=prepared.name_server,
            raw_sockets=prepared.raw_sockets,
            hostname=prepared.network.hostname if prepared.network else "",
            has_result=is_of_run(alloc),
            keeps_files=self.keeps_files,
            hidden_folders=_volume_folders(alloc),
            log_max_files=log_config.max_files if log_config else 10,
            log_max_file_mb=log_config.max_file_size_mb if log_config else 10,
            log_disabled=log_config.disabled if log_config else False,
            kill_timeout_s=self._context.kill_timeout_ns(task, alloc.job) / 1_000_000_000,
            kill_signal=task.kill_signal,
            pinned_image=pin.reference if pin else "",
            default_pids_limit=default_process_limit()
            if alloc.job and is_converted(alloc.job.meta)
            else 0,
        )


def _volume_folders(alloc: Allocation) -> list[str]:
    """Return the folders of `alloc/` that hold the volumes of an imported group, such as a pod's emptyDirs.

    Their platform shows a container only what it mounts, whereas a job file expects to share the whole directory.
    """
    if alloc.job is None or not is_converted(alloc.job.meta):
        return []
    tasks = task_env.group_of(alloc).tasks or []
    binds = (str(bind) for task in tasks for bind in (task.config or {}).get("volumes") or ())
    folders = {match[1] for bind in binds if (match := _VOLUME_BIND.match(bind))}
    return sorted(folders) if len(tasks) > 1 else []


def _check_secrets(environment: TaskEnvironment, task: Task) -> None:
    """Raise SetupError for a secret that does not exist: a task must not start with the placeholder as its password."""
    for name in environment.unknown([task.env, task.config, task.user]):
        if name.startswith("secret."):
            block, _, item = name.removeprefix("secret.").partition(".")
            paths = {secret.name: secret.path for secret in task.secrets or []}
            cause = (
                f'"{paths[block]}" has no item "{item}"'
                if block in paths
                else f'the task has no `secret "{block}"` block'
            )
            raise SetupError(f"${{{name}}} is undefined: {cause}")


def unknown_names(environment: TaskEnvironment, task: Task) -> str:
    """Return a message listing each undefined `${...}` in the task definition; "" if there are none."""
    sections = {"Env": task.env, "Config": task.config, "User": task.user}
    messages = [
        f"{', '.join(f'${{{name}}}' for name in names)} in {section}"
        for section, value in sections.items()
        if (names := environment.unknown(value))
    ]
    if not messages:
        return ""
    return (
        f"Cannot interpolate {'; '.join(messages)}: left unchanged. Write $${{name}} if the task should "
        "expand it itself"
    )
