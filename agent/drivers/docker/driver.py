"""The `docker` driver: runs each task in a container that survives agent and Docker daemon restarts."""

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator
from functools import partial
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir.mount_stage import NETWORK_HELPER, MountStage
from nomadpy.agent.alloc_dir.printed import UNWRITTEN, record_problem
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.drivers.base import (
    PROBE_TIMED_OUT,
    BuiltInHealth,
    ContainerStore,
    DriverError,
    DriverFingerprint,
    ExecInput,
    ExecOutput,
    ExitResult,
    NeededImagesQuery,
    Preparing,
    ReleaseEngine,
    Started,
    TaskConfig,
    TaskHandle,
    TaskNotFoundError,
    TaskPaths,
)
from nomadpy.agent.drivers.cleanup import ContainerOwner
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.daemon_probe import probe_containerd, probe_daemon
from nomadpy.agent.drivers.docker import host as docker_host
from nomadpy.agent.drivers.docker import join as docker_join
from nomadpy.agent.drivers.docker import stats as docker_stats
from nomadpy.agent.drivers.docker import storage
from nomadpy.agent.drivers.docker.attachment import Attachment
from nomadpy.agent.drivers.docker.container_config.bind_sources import BindSources, release_sources
from nomadpy.agent.drivers.docker.container_config.group_dns import with_group_names
from nomadpy.agent.drivers.docker.container_config.labels import container_name, is_ours
from nomadpy.agent.drivers.docker.container_config.limits import resource_limits
from nomadpy.agent.drivers.docker.container_config.mounts import HOST_KEYS, SEEN, writable_sources
from nomadpy.agent.drivers.docker.container_config.request import (
    ContainerSpec,
    container_spec,
    joins_network,
)
from nomadpy.agent.drivers.docker.container_config.seccomp import with_profiles
from nomadpy.agent.drivers.docker.container_config.update import update_size
from nomadpy.agent.drivers.docker.container_config.validation import config_errors
from nomadpy.agent.drivers.docker.dangling import DanglingContainers
from nomadpy.agent.drivers.docker.engine import (
    DockerEngine,
    EngineError,
    EngineUnreachableError,
    parse_timestamp,
)
from nomadpy.agent.drivers.docker.exec import run_command, run_hooks
from nomadpy.agent.drivers.docker.exit_status import (
    RETRY_MOST_S,
    end_of,
    is_stop_signal,
    started_before_crash,
)
from nomadpy.agent.drivers.docker.files.copying import Copy
from nomadpy.agent.drivers.docker.files.kept_containers import (
    Details,
    LastStart,
    base_image,
    find_container,
    find_kept,
    predecessor_name,
    reuse_or_create,
)
from nomadpy.agent.drivers.docker.files.seeding import Seeder
from nomadpy.agent.drivers.docker.health import Health, health_of, was_frozen
from nomadpy.agent.drivers.docker.image.images import Images
from nomadpy.agent.drivers.docker.image_mounts import add_image_binds, unpack_images
from nomadpy.agent.drivers.docker.logs import LogFollower
from nomadpy.agent.drivers.docker.named_containers import (
    create_named,
    joins_processes,
    remove_named,
    remove_quietly,
    stop_named,
)
from nomadpy.agent.drivers.docker.network import driver_network, port_map
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig
from nomadpy.agent.drivers.docker.subpaths import with_subpaths
from nomadpy.agent.drivers.docker.user import give_secrets
from nomadpy.agent.drivers.docker.volume_options import flush_volume_options
from nomadpy.agent.drivers.docker.writable_copies import bind_copies
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.isolation.cpu_control import CpuControl
from nomadpy.agent.drivers.session import Put, merge
from nomadpy.agent.drivers.supervised import note_process, notes_of
from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.fingerprint.parts import parse_ids
from nomadpy.agent.task_logs.log_fidelity import LogFidelity
from nomadpy.models.access.grant import GRANTS_ATTRIBUTE
from nomadpy.models.allocations.attach import ATTACH_COMMAND, COPY_IN, COPY_OUT
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.nodes.node import DOCKER_OPTIONS_ATTRIBUTE
from nomadpy.models.nodes.stats import ResourceUsage
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
lazy from nomadpy.agent.drivers.docker.image.releases import DockerReleases

log = logs.get(__name__)

FINGERPRINT_TIMEOUT_S = 45.0
LOG_IDLE_S = 5.0
RESULT_IDLE_S = 60.0
"""A run's stdout is its result, and a busy daemon can take far longer than LOG_IDLE_S to return it."""
KILL_GRACE_S = 30.0
POST_START_TIMEOUT_S = 120.0
HEALTH_S = 1.0
"""The initial polling interval for container health. HEALTH_LATER_S applies once the check has passed."""
HEALTH_LATER_S = 5.0
HEALTH_NOTICES = 4
"""How many health changes are reported immediately. Later ones are limited to one per HEALTH_QUIET_S."""
HEALTH_QUIET_S = 600.0
NEVER_STARTED = ("created", "initialized")
"""Container states before the first start. Only Podman has the second."""


class _Task:
    """A managed container and its log follower. image: the image ID, or "" if unknown. health: None without a check."""

    def __init__(
        self,
        container: str,
        image: str,
        config: TaskConfig,
        meter: docker_stats.Meter,
        health: Health | None,
    ) -> None:
        self.container = container
        self.image = image
        self.config = config
        self.meter = meter
        self.health = health
        self.signalled = False
        self.hook_error = ""
        self.seen_running = False
        self.predates_boot = False
        self.earlier_oom = ""
        self.cgroups: list[str] = []
        self.attachment: Attachment | None = None
        self.log: LogFollower | None = None
        self.follower: asyncio.Task[None] | None = None

    async def log_written(self) -> None:
        """Wait until the exited container's output is fully written, or has been idle for too long."""
        idle_s = RESULT_IDLE_S if self.config.has_result else LOG_IDLE_S
        while self.log is not None and self.follower is not None and not self.follower.done():
            before = self.log.batches
            await asyncio.wait([self.follower], timeout=idle_s)
            if self.log.batches == before and not self.follower.done():
                log.warning(
                    "docker stopped sending the logs of an exited container; they may be incomplete",
                    task=self.config.id,
                )
                return

    async def note_stdout_problem(self) -> None:
        """Tell the run's result if the log may differ from what the container wrote."""
        problem = "it is missing, because the node does not collect container logs"
        if self.log is not None and self.log.fidelity is not None:
            if not self.log.is_complete:
                self.log.fidelity.note_incomplete()
            problem = UNWRITTEN if self.log.stdout_is_cut else self.log.fidelity.problem
        if self.config.config.get("tty"):
            problem = (
                problem or "the task's terminal mixed it with stderr and changed its line endings"
            )
        if problem:
            await record_problem(self.config.paths.alloc, self.config.task, problem)


class DockerDriver:
    """Runs containers on one Docker daemon. core_mhz: the frequency of one core."""

    host_keys = HOST_KEYS
    joins_networks = True

    def __init__(
        self,
        clock: Clock,
        policy: DockerPolicy | None = None,
        *,
        core_mhz: float = 0.0,
        state_dir: str = "",
        alloc_dir: str = "",
        cgroup_parent: str = cgroups.DEFAULT_PARENT,
        cpu: CpuControl | None = None,
        private: PrivatePaths | None = None,
        engine: DockerEngine | None = None,
    ) -> None:
        """Raises ValueError for an invalid policy.

        state_dir: for persistent state; "" disables it. alloc_dir: the parent of allocation directories. cgroup_parent,
        cpu: shared with the other drivers. engine: None uses the policy's endpoint.
        """
        self._cgroup_parent = cgroup_parent
        self._cpu = cpu or CpuControl()
        self._hierarchies = cgroups.detect()
        self._info: dict[str, Any] | None = None
        self._has_responded = False
        self._storage_root = ""
        self._clock = clock
        self._policy = policy or DockerPolicy()
        self._private = private or PrivatePaths()
        self._core_mhz = core_mhz
        self._engine = engine or DockerEngine(self._policy.endpoint, self._policy.tls)
        self._tasks: dict[str, _Task] = {}
        self._images = Images(self._engine, self._policy, clock, state_dir)
        self._seeder = Seeder(self._engine, state_dir)
        self._dangling = DanglingContainers(
            self._engine,
            self._policy.gc.dangling_containers,
            clock,
            alloc_dir,
            keep_stopped=not self._policy.gc.container,
        )

    @property
    def name(self) -> str:
        """`docker`, unless a subclass runs another engine."""
        return self._policy.plugin

    def seen(self, paths: TaskPaths) -> TaskPaths:  # noqa: ARG002
        """See HasOwnFiles."""
        return SEEN

    def ports_inside(self, config: dict[str, Any]) -> dict[str, int]:
        """See MapsPorts."""
        return port_map(config)

    async def inventory(self) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
        """See HasInventory."""
        return await self._engine.containers(), await self._engine.volumes()

    async def fingerprint(self) -> DriverFingerprint:
        """Query the daemon, with a timeout of FINGERPRINT_TIMEOUT_S."""
        try:
            async with asyncio.timeout(FINGERPRINT_TIMEOUT_S):
                version, info = await asyncio.gather(self._engine.version(), self._engine.info())
                bridge = await self._bridge_ip()
        except TimeoutError:
            return DriverFingerprint(detected=True, healthy=False, description=PROBE_TIMED_OUT)
        except DriverError as error:
            return DriverFingerprint(
                detected=False, healthy=False, description=f"Failed to connect to docker: {error}"
            )
        self._info = info
        self._has_responded = True
        if self._engine.is_local():
            self._storage_root = await asyncio.to_thread(storage.root_of, info)
        await self._maintain()
        attributes = {
            "driver.docker.version": str(version.get("Version", "")),
            "driver.docker.os_type": str(info.get("OSType", version.get("Os", ""))),
            "driver.docker.runtimes": ",".join(sorted(info.get("Runtimes") or {})),
            GRANTS_ATTRIBUTE: str(self._policy.allow_grants).lower(),
            "driver.docker.allow_caps": ",".join(
                sorted({name.lower().removeprefix("cap_") for name in self._policy.allow_caps})
            ),
        }
        # A written copy moves to a volume's subpath, which only root can mount.
        copies = ",writable_copies" if os.geteuid() == 0 else ""
        attributes[DOCKER_OPTIONS_ATTRIBUTE] = f"image_mount_key,post_start,pre_stop{copies}"
        if bridge:
            attributes["driver.docker.bridge_ip"] = bridge
        if self._policy.allow_privileged:
            attributes["driver.docker.privileged.enabled"] = "true"
        if self._policy.volumes.enabled:
            attributes["driver.docker.volumes.enabled"] = "true"
            attributes["driver.docker.volumes.allowed_paths"] = "/"
        elif paths := [path.rstrip("/") for path in self._policy.volumes.allowed_paths]:
            attributes["driver.docker.volumes.allowed_paths"] = ",".join(paths)
        for setting in ("allow_log_drivers", "allow_runtimes", "allow_security_opts"):
            attributes[f"driver.docker.{setting}"] = ",".join(getattr(self._policy, setting))
        return DriverFingerprint(
            detected=True, healthy=True, description="Healthy", attributes=attributes
        )

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        daemon = Dependency(
            name=self.name,
            title="Docker",
            fix="Run `systemctl status docker` on the host, and restart it. If you removed Docker, restart the agent.",
            probe=self.probe,
            drivers=(self.name,),
        )
        containerd = Dependency(
            name="containerd",
            title="containerd",
            fix="Run `systemctl status containerd` on the host, and restart it.",
            probe=self._probe_containerd,
            drivers=(self.name,),
        )
        return [daemon, containerd]

    async def probe(self) -> Reading:
        """Check the daemon, unless this host does not seem to have one."""
        if not (self._tasks or self._has_responded):
            return Reading()
        return await probe_daemon(self._engine, "Docker")

    async def _probe_containerd(self) -> Reading:
        # Docker runs two programs to report its versions, which an idle node should not pay for.
        return await probe_containerd(self._engine) if self._tasks else Reading()

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return every config error that can be detected without knowing the node."""
        return config_errors(config)

    async def make_ready(self, task: TaskConfig, preparing: Preparing) -> TaskConfig:
        """See MakesReady: pull or load the image."""
        _, config = await self._checked(task)
        await unpack_images(self._engine, self._images, task, config, preparing)
        image = await self._images.ensure(task, config, preparing)
        self._images.keep_for_start(image.id)
        fetched = {"image": image.id, "warning": image.warning}
        return msgspec.structs.replace(task, fetched=fetched)

    def release_engine(self) -> ReleaseEngine:
        """See ServesReleases."""
        return DockerReleases(self._engine, self._images, self._policy)

    def keep_images(self, needed: NeededImagesQuery) -> None:
        """See ServesReleases."""
        self._images.needed = needed

    async def start(self, task: TaskConfig) -> Started:
        """Create and start the container, fetching the image first if `make_ready` was not called.

        Raises DriverError, leaving no container behind. If the task keeps its files, `shelve_task` cleans up instead.
        """
        task, config = await self._checked(task)
        fetched = task.fetched.get("image", "")
        if task.keeps_files and (kept := await find_kept(self._engine, task)):
            # The files belong to that image, even if its tag has moved.
            fetched = base_image(kept)
        image = await self._images.take(fetched) if fetched else ""
        warning = task.fetched.get("warning", "")
        if not image:
            acquired = await self._images.ensure(task, config, _FallbackPreparing())
            image, warning = acquired.id, acquired.warning
        try:
            started = await self._start(task, config, image)
        except BaseException:
            self._images.release(image)
            await asyncio.to_thread(MountStage(task.paths.task).try_release)
            raise
        if error := await self._run_hooks(self._tasks[task.id], "post_start", POST_START_TIMEOUT_S):
            await self.stop(task.id, signal=task.kill_signal, timeout_s=task.kill_timeout_s)
            await self._release(task.id, remove=not task.keeps_files)
            raise DriverError(error)
        return msgspec.structs.replace(started, warnings=[warning]) if warning else started

    async def _run_hooks(self, task: _Task, kind: str, timeout_s: float) -> str:
        config = task.config.config
        if not config.get(kind) or config.get("attach"):
            return ""
        hooks = getattr(decode(config, DockerTaskConfig), kind)
        return await run_hooks(self._engine, task.container, kind, hooks, timeout_s)

    async def _checked(self, task: TaskConfig) -> tuple[TaskConfig, DockerTaskConfig]:
        """Validate the task and decode its config. Raises DriverError for a forbidden option, before any pull."""
        if errors := self.validate(task.config):
            raise DriverError(f"failed to parse config: {'; '.join(errors)}")
        task = await asyncio.to_thread(with_profiles, task, self._policy)
        try:
            task = await asyncio.to_thread(with_group_names, task)
        except OSError as cause:
            message = f"failed to read the group's DNS settings: {cause}"
            raise DriverError(message, recoverable=True) from cause
        self._spec(task, "", "")
        return task, decode(task.config, DockerTaskConfig)

    async def _start(self, task: TaskConfig, config: DockerTaskConfig, image: str) -> Started:
        if not joins_network(config, task):
            return await self._start_in(task, config, image, "")
        helper = await docker_join.open_network(self._engine, task, config, image)
        try:
            return await self._start_in(task, config, image, helper)
        except BaseException:
            if not task.keeps_files:
                await remove_quietly(self._engine, helper)
            raise

    async def _maintain(self) -> None:
        """Start or refresh the background work for a daemon that responds."""
        await self._cpu.refresh()
        await self._images.watch()
        self._dangling.watch()

    def _sources(self, task: TaskConfig) -> BindSources:
        return BindSources(task, self._private, policy=self._policy.volumes)

    async def _give_secrets(self, container: str, task: TaskConfig) -> None:
        await give_secrets(self._engine, container, task.paths.secrets)

    def _spec(self, task: TaskConfig, image: str, network_of: str) -> ContainerSpec:
        return container_spec(
            task,
            self._policy,
            image=image,
            core_mhz=self._core_mhz,
            resolve=os.path.realpath,
            network_of=network_of,
        )

    async def _start_in(
        self, task: TaskConfig, config: DockerTaskConfig, image: str, network_of: str
    ) -> Started:
        mounted, seeded = task, config.seed_volumes
        if config.volume_subpath:
            mounted, seeded = await asyncio.to_thread(with_subpaths, task, config)
        spec = self._spec(mounted, image, network_of)
        if parent := await self._parent():
            spec.body["HostConfig"]["CgroupParent"] = parent
        sources = self._sources(mounted)
        body = await asyncio.to_thread(sources.secure, spec.body)
        await self._seeder.seed(mounted, seeded, body)
        if config.image_mount:
            label = self._policy.volumes.selinuxlabel
            await asyncio.to_thread(add_image_binds, body, task, config, label)
        copies = []
        if targets := config.writable_copies:
            copies = await asyncio.to_thread(
                bind_copies, body["HostConfig"]["Binds"], task, targets
            )
        container = await self._create(task, config, body)
        follows = self._collects_logs(task)
        since_ns, earlier_oom = await self._earlier_runs(task, container)

        async def launch() -> dict[str, Any]:
            await self._engine.start(container)
            await asyncio.to_thread(sources.started)
            return await self._engine.inspect(container)

        async def launch_attached() -> None:
            await self._track(self._find(task.id), await launch())

        try:
            await flush_volume_options(self._engine, container, body)
            if follows:
                await asyncio.to_thread(
                    LogFollower.begin, _prefix(task), _position_path(task), since_ns
                )
            await self._give_secrets(container, task)
            for copy in copies:
                await give_secrets(self._engine, container, copy)
            facts = await (self._engine.inspect(container) if config.attach else launch())
        except BaseException as error:
            # The daemon may have restarted with another cgroup driver.
            self._info = None
            if not task.keeps_files:
                await remove_quietly(self._engine, container)
            if isinstance(error, EngineError | OSError):
                raise DriverError(
                    f"Failed to start container {container[:12]}: {error}",
                    recoverable=getattr(error, "recoverable", True) or joins_processes(task),
                ) from error
            raise
        self._adopt(task, container, image, health_of(facts), tty=spec.tty, follows=follows)
        self._tasks[task.id].earlier_oom = earlier_oom
        await self._track(self._tasks[task.id], facts)
        if config.attach:
            self._tasks[task.id].attachment = Attachment(self._engine, container, launch_attached)
        log.info("container started", task=task.id, container=container[:12])
        state = {
            "container_id": container,
            "tty": spec.tty,
            "follows": follows,
            "boot_id": process.boot_id(),
        }
        if earlier_oom:
            state["earlier_oom"] = earlier_oom
        return Started(
            handle=TaskHandle(driver=self.name, task_id=task.id, state=state),
            network=driver_network(config, facts, spec.ports),
        )

    async def _earlier_runs(self, task: TaskConfig, container: str) -> tuple[int, str]:
        """Return the time at which a kept container's old log ends, and its last OOM kill."""
        if not task.keeps_files or task.attempt == 1:
            return 0, ""
        now_ns = parse_timestamp((await self._engine.info())["SystemTime"])
        return now_ns, await asyncio.to_thread(docker_host.oom_record, container)

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """Find the container by ID, or by name and labels if no ID was saved. Raises TaskNotFoundError.

        If the daemon is unreachable, `wait` waits for it.
        """
        container = str(handle.state.get("container_id", ""))
        try:
            facts = await self._engine.inspect(container or container_name(task))
        except EngineUnreachableError as error:
            if not container:
                raise
            log.warning("docker is not responding yet", task=handle.task_id, reason=error.message)
            unknown = {"Health": {"Status": "unknown"}}
            facts = {"Id": container, "Config": {"Labels": None}, "State": unknown}
        except EngineError as error:
            if error.answer_status != 404:
                raise
            await docker_join.close_network(self._engine, task)
            raise TaskNotFoundError(f"no container found for task {handle.task_id}") from error
        if not container and not is_ours(facts["Config"]["Labels"], task):
            raise TaskNotFoundError(
                f"the container named for task {handle.task_id} was not created by this client"
            )
        if not container and facts["State"].get("Status") in NEVER_STARTED:
            # The previous agent process exited between creating the container and starting it.
            await self._abandon_start(task)
            raise TaskNotFoundError(f"the container of task {handle.task_id} was never started")
        if not container and await asyncio.to_thread(LastStart(task.paths).is_latest, facts):
            raise TaskNotFoundError(f"the container of task {handle.task_id} was not restarted")
        if not container and started_before_crash(facts["State"]):
            await self._abandon_start(task)
            raise TaskNotFoundError(f"the host crashed while task {handle.task_id} was starting")
        image = base_image(facts) if "Image" in facts else ""
        self._images.hold(image)
        self._adopt(
            task,
            str(facts["Id"]),
            image,
            health_of(facts),
            tty=bool(handle.state.get("tty", facts["Config"].get("Tty", False))),
            follows=self._collects_logs(task),
        )
        self._tasks[task.id].earlier_oom = handle.state.get("earlier_oom", "")
        started_in = handle.state.get("boot_id")
        self._tasks[task.id].predates_boot = self._engine.is_local() and started_in not in (
            None,
            process.boot_id(),
        )
        if task.config.get("attach"):
            self._tasks[task.id].attachment = Attachment(self._engine, str(facts["Id"]), None)
        await self._track(self._tasks[task.id], facts)

    async def _abandon_start(self, task: TaskConfig) -> None:
        if not task.keeps_files:
            await remove_named(self._engine, task.alloc_id, task.task)

    async def wait(self, task_id: str) -> ExitResult:
        """Wait for the container to exit and its log to be complete, even across daemon restarts."""
        task = self._find(task_id)
        if task.attachment is not None:
            await task.attachment.wait()
            if task.attachment.error and not task.signalled:
                await self._stop_abandoned(task)
                return ExitResult(exit_code=1, error=task.attachment.error)
        result = await end_of(self._engine, task)
        await task.log_written()
        if task.config.has_result and task.attachment is None:
            await task.note_stdout_problem()
        return msgspec.structs.replace(result, error=result.error or task.hook_error)

    async def _stop_abandoned(self, task: _Task) -> None:
        """Stop a container that has lost its session, however long the daemon is down."""
        config = task.config
        while True:
            try:
                await self.stop(
                    config.id, signal=config.kill_signal, timeout_s=config.kill_timeout_s
                )
            except EngineUnreachableError, TimeoutError:
                log.info("waiting for docker", task=config.id)
                await asyncio.sleep(RETRY_MOST_S)
            else:
                return

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """Send the image's stop signal to the container's init process, then SIGKILL the container."""
        task = self._find(task_id)
        was_signalled, task.signalled = task.signalled, True
        if task.config.config.get("pre_stop") and not was_signalled:
            # Fencing relies on the timeout, so the commands cannot extend it.
            timeout_s /= 2
            task.hook_error = await self._run_hooks(task, "pre_stop", timeout_s)
        if task.attachment is not None:
            await task.attachment.close()
        if not await self._kill(task, signal or await self._stop_signal(task)):
            return
        try:
            async with asyncio.timeout(timeout_s):
                await self.wait(task_id)
        except TimeoutError:
            await self._kill(task, "SIGKILL")
            async with asyncio.timeout(KILL_GRACE_S):
                await self.wait(task_id)

    async def signal(self, task_id: str, signal: str) -> None:
        """Signal the container's init process. Raises DriverError with the daemon's message."""
        task = self._find(task_id)
        task.signalled = task.signalled or is_stop_signal(signal)
        if not await self._kill(task, signal):
            raise DriverError(f"task {task_id} has exited")

    async def resize(self, task: TaskConfig) -> bool:
        """See ResizesTasks."""
        running, config = self._find(task.id), decode(task.config, DockerTaskConfig)
        limits = resource_limits(config, task, self._policy, self._core_mhz)
        resized = msgspec.structs.replace(running.config, resources=task.resources)
        try:
            has_new_limit = await update_size(
                self._engine, running.container, running.cgroups, limits
            )
        finally:
            # Any update makes the runtime write its own CPU settings again.
            await self._cpu.add(resized, running.cgroups, parse_ids(config.cpuset_cpus))
        running.config = resized
        return has_new_limit

    async def destroy(self, task_id: str) -> None:
        """Remove the container and its log position file."""
        if task_id not in self._tasks:
            # An earlier agent process may have died in the middle of this.
            alloc_id, _, name = task_id.partition("/")
            await remove_named(self._engine, alloc_id, name, include_task=self._policy.gc.container)
        await self._release(task_id, remove=True)

    async def _release(self, task_id: str, *, remove: bool) -> None:
        """Stop managing a task, if this process does. remove: also remove its containers."""
        task = self._tasks.pop(task_id, None)
        if task is None:
            return
        await _cancel(task.follower)
        await self._cpu.remove(task_id)
        try:
            if remove and self._policy.gc.container:
                await self._engine.remove(task.container)
            if remove:
                # Always try: a task restored from an earlier agent process has no record of its network.
                await docker_join.close_network(self._engine, task.config)
        finally:
            self._images.release(task.image)
        await asyncio.to_thread(notes_of(task.config).remove)
        await asyncio.to_thread(release_sources, task.config)
        position = _position_path(task.config)
        if await asyncio.to_thread(os.path.exists, position):
            await asyncio.to_thread(os.unlink, position)

    async def purge_task(self, task_id: str, paths: TaskPaths) -> None:
        """See PurgesTasks."""
        await self._purge(task_id, paths, include_kept=False)

    async def shelve_task(self, task_id: str, paths: TaskPaths) -> None:
        """See KeepsFiles."""
        alloc_id, _, name = task_id.partition("/")
        container = await stop_named(self._engine, alloc_id, name)
        await self._release(task_id, remove=False)
        await _release_stages(paths)
        if container is not None:
            await asyncio.to_thread(LastStart(paths).save, container)

    async def discard_files(self, task_id: str, paths: TaskPaths) -> None:
        """See KeepsFiles."""
        await self._purge(task_id, paths, include_kept=True)

    async def _purge(self, task_id: str, paths: TaskPaths, *, include_kept: bool) -> None:
        await self._release(task_id, remove=True)
        alloc_id, _, name = task_id.partition("/")
        await remove_named(
            self._engine,
            alloc_id,
            name,
            include_task=self._policy.gc.container,
            include_kept=include_kept,
        )
        await _release_stages(paths)

    async def sweep_containers(self, owner: ContainerOwner) -> None:
        """See SweepsContainers."""
        await self._dangling.sweep(owner)

    def writable_sources(self, task: TaskConfig) -> list[str]:
        """See MountsVolumes."""
        return writable_sources(decode(task.config, DockerTaskConfig))

    async def stats(self, task_id: str) -> ResourceUsage:
        """Return the resource usage of the whole container."""
        task = self._find(task_id)
        raw = await self._engine.stats(task.container)
        _, peak = await asyncio.to_thread(cgroups.memory_use, task.cgroups)
        return task.meter.read(raw, peak)

    def container_stores(self) -> list[ContainerStore]:
        """See StoresContainerFiles."""
        return [self]

    def storage_root(self) -> str:
        """See ContainerStore."""
        return self._storage_root

    def task_ids(self) -> list[str]:
        """See ContainerStore."""
        return list(self._tasks)

    async def stored_bytes(self, task_id: str) -> int:
        """See ContainerStore."""
        task = self._tasks.get(task_id)
        return await storage.stored_bytes(self._engine, task.container) if task else 0

    async def changed_paths(self, task_id: str) -> list[str]:
        """See ListsChanges."""
        container = await self._container_with_files(task_id)
        mounts = {row["Destination"] for row in container["Mounts"]}
        return [path for path in await self._engine.changes(container["Id"]) if path not in mounts]

    async def export_files(self, task_id: str) -> AsyncGenerator[bytes]:
        """See ListsChanges."""
        container = await self._container_with_files(task_id)
        async with contextlib.aclosing(self._engine.export(container["Id"])) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _container_with_files(self, task_id: str) -> Details:
        alloc_id, _, task = task_id.partition("/")
        for name in (f"{task}-{alloc_id}", predecessor_name(alloc_id, task)):
            if container := await find_container(self._engine, name, alloc_id):
                return container
        raise DriverError(f"task {task_id} has no container")

    def cgroups_of(self, task_id: str) -> list[str]:
        """See UsesCgroups."""
        task = self._tasks.get(task_id)
        return task.cgroups if task else []

    def failing_check(self, task_id: str) -> str:
        """See ChecksHealth: HEALTHCHECK of the image."""
        task = self._tasks.get(task_id)
        return task.health.failing if task and task.health else ""

    def built_in_health(self, task_id: str) -> BuiltInHealth | None:
        """See ReportsHealth."""
        task = self._tasks.get(task_id)
        return BuiltInHealth(task.health.status, task.health.why) if task and task.health else None

    async def notices(self, task_id: str) -> AsyncIterator[str]:
        """See GivesNotice: the container's health, which may have changed while the agent was down, and its changes."""
        task = self._find(task_id)
        reported, reported_s, status = 0, 0.0, ""
        while task.health is not None:
            await asyncio.sleep(HEALTH_LATER_S if task.health.status == "healthy" else HEALTH_S)
            try:
                facts = await self._engine.inspect(task.container)
            except DriverError as error:
                log.debug("failed to read container health", task=task_id, reason=error.message)
                continue
            if was_frozen(facts):
                continue
            task.health = current = health_of(facts)
            if current is None or current.status in (status, "starting"):
                continue
            now_s = self._clock.monotonic()
            if reported < HEALTH_NOTICES or now_s - reported_s >= HEALTH_QUIET_S:
                reported, reported_s, status = reported + 1, now_s, current.status
                yield current.sentence

    def exec(
        self, task_id: str, command: list[str], *, tty: bool, inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a program inside the container."""
        task = self._find(task_id)
        if not command:
            raise DriverError("a command is required")

        async def produce(put: Put) -> None:
            if task.attachment is not None and command == ATTACH_COMMAND:
                await task.attachment.run(inputs, put, tty=bool(task.config.config.get("tty")))
            elif command[0] in (COPY_IN, COPY_OUT):
                copy = Copy(self._engine, task.container, task.config.paths.task)
                await copy.run(command, inputs, put)
            else:
                await run_command(self._engine, task.container, command, inputs, put, tty=tty)

        return merge(produce)

    async def close(self) -> None:
        """Stop following logs. Containers keep running."""
        for task in self._tasks.values():
            await _cancel(task.follower)
        self._tasks.clear()
        await self._dangling.close()
        await self._images.close()
        await self._engine.close()

    async def end_strays(self, alloc_id: str, root: str) -> int:
        """See EndsStrays: containers named after the allocation and the directories of its tasks."""
        if self._engine.is_absent():
            return 0
        tasks = await asyncio.to_thread(_directories_in, root)
        return sum(
            [await remove_named(self._engine, alloc_id, task, include_kept=True) for task in tasks]
        )

    # -- containers ----------------------------------------------------------------------------

    async def _parent(self) -> str:
        """The CgroupParent that puts containers next to the other drivers' tasks; "" for the daemon's default."""
        if os.geteuid() != 0 or not self._engine.is_local():
            return ""
        if self._info is None:
            self._info = await self._engine.info()
        return docker_host.cgroup_parent(self._info, self._cgroup_parent)

    async def _track(self, task: _Task, details: dict[str, Any]) -> None:
        """Apply a running container's CPU claim, and record its process for a host shutdown."""
        config, state = task.config, details["State"]
        pid = int(state.get("Pid") or 0)
        if "Running" not in state:
            # The daemon is unreachable, but an earlier agent may have recorded the process.
            note = await asyncio.to_thread(notes_of(config).read)
            pid = note.pid if note is not None and note.lives() else 0
        task.seen_running = bool(pid)
        if not pid:
            return
        # Empty unless the PID really is this container's, which a remote daemon's is not.
        task.cgroups = cgroups.folders_of(self._hierarchies, pid, task.container)
        pinned = parse_ids(str(config.config.get("cpuset_cpus") or ""))
        await self._cpu.add(config, task.cgroups, pinned)
        if task.cgroups and "Running" in state and (stat := process.read_stat(pid)):
            signal = config.kill_signal or str(details["Config"].get("StopSignal") or "")
            await note_process(config, pid, stat.start_ticks, signal)

    async def _create(
        self, task: TaskConfig, config: DockerTaskConfig, body: dict[str, Any]
    ) -> str:
        attempts = config.container_exists_attempts or self._policy.container_exists_attempts
        create = partial(create_named, self._engine, task, attempts=attempts)
        if task.keeps_files:
            return await reuse_or_create(self._engine, task, body, create)
        return await create(body)

    async def _stop_signal(self, task: _Task) -> str:
        """Return the image's STOPSIGNAL, or Docker's default."""
        try:
            facts = await self._engine.inspect(task.container)
        except EngineError:
            return "SIGTERM"
        return str(facts["Config"].get("StopSignal") or "SIGTERM")

    async def _kill(self, task: _Task, signal: str) -> bool:
        """Send a signal. Returns False if the container is not running."""
        try:
            await self._engine.kill(task.container, signal)
        except EngineError as error:
            if error.answer_status in (404, 409) or "is not running" in error.message:
                return False
            raise DriverError(error.message, recoverable=error.recoverable) from error
        return True

    def _adopt(
        self,
        task: TaskConfig,
        container: str,
        image: str,
        health: Health | None,
        *,
        tty: bool,
        follows: bool,
    ) -> None:
        meter = docker_stats.Meter(self._clock, self._core_mhz)
        entry = _Task(container, image, task, meter, health)
        before = self._tasks.get(task.id)
        if before is not None:
            self._images.release(before.image)
            if before.follower is not None:
                before.follower.cancel()
        if follows:
            follower = entry.log = LogFollower(
                self._engine,
                self._clock,
                container=container,
                tty=tty,
                prefix=_prefix(task),
                max_files=task.log_max_files,
                max_bytes=task.log_max_file_mb * 1024 * 1024,
                position_path=_position_path(task),
                fidelity=LogFidelity(self._engine, container) if task.has_result else None,
            )
            # This task lives as long as the driver, so no call's task group can own it; close() and destroy() cancel it.
            entry.follower = asyncio.get_running_loop().create_task(
                _run_follower(follower, task.id), name=f"docker-logs-{task.id}"
            )
        self._tasks[task.id] = entry

    def _collects_logs(self, task: TaskConfig) -> bool:
        # Docker can read back logs from most log drivers; the follower detects the exceptions.
        return not (
            task.log_disabled or self._policy.disable_log_collection or task.config.get("attach")
        )

    def _find(self, task_id: str) -> _Task:
        task = self._tasks.get(task_id)
        if task is None:
            raise TaskNotFoundError(f"{self.name} has no task {task_id}")
        return task

    async def _bridge_ip(self) -> str:
        try:
            network = await self._engine.network("bridge")
        except EngineError:
            return ""
        configs = (network.get("IPAM") or {}).get("Config") or [{}]
        return str(configs[0].get("Gateway", ""))


class _FallbackPreparing:
    """Used to pull an image again if it was removed before the task started."""

    def tell(self, message: str) -> None:
        """See Preparing."""
        log.info("pulling image again", reason=message)

    async def variable(self, path: str) -> dict[str, str]:
        """See Preparing."""
        raise DriverError(
            f"variable {path!r} can only be read before the task starts", recoverable=True
        )

    async def image_archive(self, reference: str, tag: str) -> AsyncIterator[bytes]:  # noqa: ARG002
        """See Preparing."""
        raise DriverError(f"{reference} was removed before the task started", recoverable=True)


async def _run_follower(follower: LogFollower, task_id: str) -> None:
    try:
        await follower.run()
    except Exception:
        # A logging failure must not affect the container.
        log.exception("stopped following container logs", task=task_id)


async def _release_stages(paths: TaskPaths) -> None:
    for purpose in ("", NETWORK_HELPER):
        await asyncio.to_thread(MountStage(paths.task, purpose).release)


async def _cancel(task: asyncio.Task[None] | None) -> None:
    if task is not None:
        task.cancel()
        await asyncio.wait([task])


def _prefix(task: TaskConfig) -> str:
    return os.path.join(task.paths.logs, task.task)


def _position_path(task: TaskConfig) -> str:
    root = os.path.dirname(task.paths.alloc.rstrip("/"))
    return os.path.join(root, STATE_DIR, f"{task.task}.docker-log")


def _directories_in(root: str) -> list[str]:
    try:
        with os.scandir(root) as entries:
            return sorted(e.name for e in entries if e.is_dir(follow_symlinks=False))
    except FileNotFoundError:
        return []
