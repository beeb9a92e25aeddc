"""Task `config` blocks and driver `plugin` blocks."""

import asyncio
import contextlib
from unittest import mock

import msgspec

from nomadpy.agent.drivers import exec as exec_driver
from nomadpy.agent.drivers import raw_exec
from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskPaths
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker import engine
from nomadpy.agent.drivers.docker.container_config.permissions import ConfigRefusedError
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.container_config.validation import config_errors
from nomadpy.agent.drivers.docker.dangling import DanglingContainers
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.image import images
from nomadpy.agent.drivers.docker.image.auth import registry_header
from nomadpy.agent.drivers.docker.policy import (
    AuthPolicy,
    DanglingPolicy,
    DockerPolicy,
    DockerTaskConfig,
    TaskAuth,
    TLSPolicy,
)
from nomadpy.agent.drivers.exec_config import ExecTaskConfig
from nomadpy.agent.drivers.exec_plugin_settings import ExecPolicy
from nomadpy.agent.drivers.java import driver as java
from nomadpy.agent.drivers.java.config import JavaPolicy, JavaTaskConfig
from nomadpy.agent.drivers.podman import service, translation
from nomadpy.agent.drivers.podman.config import Auth, Logging, PodmanPolicy, PodmanTaskConfig
from nomadpy.agent.drivers.qemu import command_line
from nomadpy.agent.drivers.qemu import driver as qemu
from nomadpy.agent.drivers.qemu.config import QemuPolicy, QemuTaskConfig
from nomadpy.agent.drivers.raw_exec_config import RawExecTaskConfig
from nomadpy.runtime.clock import SystemClock
from tests.fields.conversions import arguments, converts, first_call

PATHS = TaskPaths(
    alloc="/a/alloc", task="/a/t", local="/a/t/local", secrets="/a/t/secrets", logs="/a/alloc/logs"
)
BOX = DockerTaskConfig(image="box")
PODMAN = PodmanTaskConfig(image="box", auth=Auth(), logging=Logging(driver="journald"))
DOCKER = {
    "image": "box",
    "devices": [{"host_path": "/dev/null"}],
    "mount": [{"type": "bind", "source": "local", "target": "/b", "bind_options": {}}],
}
VOLUME = {
    "image": "box",
    "mount": [{"type": "volume", "source": "v", "target": "/v", "volume_options": {}}],
}
PERMISSIVE = decode({"allow_privileged": True, "volumes": {"enabled": True}}, DockerPolicy)


def task(config):
    names = dict.fromkeys(("id", "alloc_id", "task", "namespace", "job_id", "group"), "a")
    return TaskConfig(config=msgspec.to_builtins(config), paths=PATHS, env={}, **names)


def or_rejection(function, *args):
    try:
        return function(*args)
    except ConfigRefusedError as error:
        return str(error)


@converts("config.docker", decode(VOLUME, DockerTaskConfig), "mount.volume_options")
@converts(
    "config.docker",
    decode(DOCKER, DockerTaskConfig),
    container_path="/dev/x",
    cgroup_permissions="r",
    propagation="rslave",
    **dict.fromkeys(("pid_mode", "ipc_mode", "uts_mode", "userns_mode"), "host"),
)
def container(config, policy=PERMISSIVE):
    return container_spec(task(config), policy, image="sha256:1", core_mhz=2000).body


@converts("plugin.docker", DockerPolicy(), ipc=["host"], userns=["host"], uts=["host"])
def containers_under_policy(policy):
    options = [{}, {"volumes": ["/srv:/srv"]}]
    options += [{f"{name}_mode": "host"} for name in ("ipc", "userns", "uts")]
    return [or_rejection(container, {"image": "box"} | option, policy) for option in options]


@converts("plugin.docker.tls", TLSPolicy(cert="cert"))
def docker_certificate(tls):
    connection = mock.Mock(_tls=tls)
    return arguments(engine, "load_certificate", lambda: engine.DockerEngine._ssl(connection))[
        0
    ].args[1:]


@converts("config.docker.auth", TaskAuth(username="u", password="p"))
def registry_credentials(auth):
    return registry_header("box", auth, AuthPolicy())


@converts(
    "config.podman",
    PODMAN,
    devices=["/dev/null"],
    shm_size="1m",
    memory_swap="1m",
    memory_reservation="1m",
)
def podman_request(config):
    body = {"HostConfig": {}}
    translation.finish_request(body, config, task({}))
    return translation.docker_config(config, "alloc"), body


@converts("config.podman", PODMAN, "arch os variant init_path auth.tls_verify")
def podman_rejections(config):
    return translation.config_errors(msgspec.to_builtins(config))


@converts("plugin.podman", PodmanPolicy(), ipc=["host"], userns=["ns:*"])
def podman_policy(policy):
    configs = [
        PodmanTaskConfig(image="box", **mode)
        for mode in ({"ipc_mode": "host"}, {"userns": "ns:/a"})
    ]
    verdicts = [or_rejection(translation.check_permissions, config, policy) for config in configs]
    return translation.engine_policy(policy, ""), verdicts


@converts("plugin.podman", PodmanPolicy(), "client_http_timeout", client_http_timeout="7s")
def podman_timeout(policy):
    return service.PodmanService(mock.Mock(), policy, "unix:///nonexistent")._podman.call_timeout_s


@converts("config.java", JavaTaskConfig())
def java_as_exec(config):
    return java._exec_config(config, "java")


@converts("plugin.java", JavaPolicy())
def java_policy(policy):
    sandbox = mock.Mock(policy=ExecPolicy())
    return arguments(java.ExecLayer, "__init__", lambda: java.JavaDriver(None, policy, sandbox))[
        0
    ].args[1]


@converts("plugin.qemu", QemuPolicy())
def qemu_rejections(policy):
    return list(
        command_line.config_errors(QemuTaskConfig(image_path="a", args=["-vga", "none"]), policy)
    )


@converts(
    "config.raw_exec",
    RawExecTaskConfig(command="/bin/true"),
    command="/bin/false",
    cgroup_v1_override={"cpu": "a"},
)
def supervisor_request(config):
    driver = mock.Mock(_hierarchies=[], _env=lambda _task, denied: dict.fromkeys(denied, "denied"))
    with mock.patch.object(raw_exec.cgroups, "overrides", lambda *overrides: overrides):
        request = raw_exec.RawExecDriver._request(driver, task(config))
    return {key: request[key] for key in ("argv", "env", "cwd", "join", "oom_score_adj")}


@converts("plugin.raw_exec", raw_exec.RawExecPolicy(), "denied_host_gids", denied_host_gids="5")
def denied_ids(policy):
    return first_call(raw_exec, "DeniedIds", lambda: raw_exec.RawExecDriver(SystemClock(), policy))


@converts("plugin.exec", ExecPolicy(), allow_caps=["chown"], denied_envvars=["PATH"])
def exec_restrictions(policy):
    driver = exec_driver.ExecDriver(SystemClock(), policy)
    errors = driver.validate({"command": "a", "cap_add": ["kill"]})
    return errors, driver._pids_limit(task({})), "PATH" in driver.inherited("")


@converts("config.exec", ExecTaskConfig(command="a"), "cap_", cap_add=["kill"], cap_drop=["kill"])
def exec_capabilities(config):
    return exec_driver.ExecDriver(SystemClock(), ExecPolicy())._capabilities(
        config, mock.Mock(uid=1)
    )


@converts("config.qemu", QemuTaskConfig(image_path="a"), "emulator")
def qemu_program(config):
    with mock.patch.multiple(command_line, image_of=lambda *_: ("a", ""), arguments=mock.DEFAULT):
        return first_call(
            qemu.shutil, "which", lambda: qemu.QemuDriver._as_exec(mock.Mock(), task(config))
        )


@converts("config.docker", BOX, "container_exists")
def create_attempts(config, policy=PERMISSIVE):
    driver = mock.AsyncMock(_policy=policy)
    driver._engine.create.side_effect = engine.EngineError("in use", answer_status=409)
    driver._engine.inspect.side_effect = engine.EngineError("gone", answer_status=404)
    with contextlib.suppress(DriverError):
        asyncio.run(DockerDriver._create(driver, task(config), config, {}))
    return driver._engine.create.call_count


@converts("plugin.docker", DockerPolicy(), "container_exists disable_log gc.container")
def container_lifecycle(policy):
    driver = mock.AsyncMock(_policy=policy, _tasks={})
    with mock.patch(f"{DockerDriver.__module__}.remove_named") as remove:
        asyncio.run(DockerDriver.destroy(driver, "a/t"))
    attempts = create_attempts(BOX, policy)
    return attempts, DockerDriver._collects_logs(driver, task({})), remove.call_args.kwargs


@converts(
    "plugin.docker",
    DockerPolicy(),
    "image_pull_timeout gc.image private_images",
    image_pull_timeout="7s",
)
def image_lifecycle(policy, config=BOX):
    store = mock.Mock(_policy=policy, _private_pulls=[], _collector=None)
    store._transfers.run = lambda _name, transfer: transfer()
    request = ("box", task({}), config, mock.Mock(spec=["tell"], tell=None))
    with mock.patch.object(images, "find_header", return_value=""):
        pull = first_call(store._pulls, "pull", lambda: images.Images._pull(store, *request))
    return pull, first_call(store, "_collect_forever", lambda: images.Images.watch(store)) is None


@converts("plugin.docker.gc.dangling_containers", DanglingPolicy(), "enabled period", period="7s")
def dangling_container_sweeps(policy):
    sweeper = DanglingContainers(mock.Mock(is_absent=lambda: False), policy, None, "/a")
    return sweeper._period_s, first_call(
        sweeper, "_try_collect", lambda: sweeper.sweep(None)
    ) is None


@converts("config.docker", BOX, "image_pull_timeout", image_pull_timeout="7s")
def task_image_pull(config):
    return image_lifecycle(PERMISSIVE, config)


@converts(
    "plugin.docker",
    DockerPolicy(endpoint="unix:///nonexistent"),
    "endpoint",
    endpoint="unix:///other",
)
def docker_endpoint(policy):
    return DockerDriver(SystemClock(), policy)._engine.endpoint


@converts("plugin.docker", DockerPolicy(), "pull_activity_timeout", pull_activity_timeout="7s")
def stalled_pull_limit(policy):
    return first_call(images, "Pulls", lambda: DockerDriver(SystemClock(), policy)).args[1]


@converts("config.docker", BOX, "isolation")
def docker_rejections(config):
    return config_errors(msgspec.to_builtins(config))


@converts("config.exec", ExecTaskConfig(command="a"), "pids_limit")
def exec_pids_limit(config):
    return exec_driver.ExecDriver(SystemClock(), ExecPolicy())._pids_limit(task(config))
