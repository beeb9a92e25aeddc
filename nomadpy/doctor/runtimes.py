"""Check what a client needs to run tasks: cgroups, an OCI runtime, Docker and CNI plugins."""

import contextlib
import http.client
import json
import os
import shutil
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.network.fingerprint import NEEDED, overlap
from nomadpy.agent.network.firewall import VARIANTS
from nomadpy.agent.network.plugins import search_path
from nomadpy.agent.network.settings import PACKAGED, NetworkSettings
from nomadpy.config.model import Config
from nomadpy.doctor.findings import Finding
from nomadpy.runtime import programs

CONTROLLERS = ("cpu", "cpuset", "memory", "pids")
DOCKER_TIMEOUT_S = 10


def check_runtimes(config: Config) -> list[Finding]:
    """Run the checks of this module."""
    docker = check_docker(config.plugins.get("docker", {}), config.client.alloc_dir)
    return [
        check_cgroups(cgroups.detect()),
        check_oci_runtime(search_path("")),
        docker,
        *(check_nomad_agent(Path("/proc")) if docker.status == "ok" else ()),
        *(check_open_files(Path("/etc/docker/daemon.json")) if docker.status == "ok" else ()),
        check_cni(config, search_path("")),
    ]


def check_cgroups(mounted: cgroups.Hierarchies) -> Finding:
    """Check that the controllers behind resource limits are available."""
    if not mounted.version:
        fix = "Mount them: `mount -t cgroup2 none /sys/fs/cgroup`."
        return Finding("cgroups", "fail", "No cgroup file system is mounted", fix)
    available = set(mounted.legacy)
    if mounted.version == "2":
        with contextlib.suppress(OSError):
            available = set(Path(mounted.unified, "cgroup.controllers").read_text().split())
    if missing := [name for name in CONTROLLERS if name not in available]:
        options = " ".join(f"cgroup_enable={name}" for name in missing)
        return Finding(
            "cgroups",
            "warn",
            f"cgroup v{mounted.version} lacks these controllers, so their limits are not enforced: {', '.join(missing)}",
            f"Add `{options}` to the kernel command line and reboot. In a container, delegate the controllers to it.",
        )
    return Finding("cgroups", "ok", f"cgroup v{mounted.version} with {', '.join(CONTROLLERS)}")


def check_oci_runtime(path: str) -> Finding:
    """Look for the program that the exec driver starts tasks with."""
    for name in ("runc", "crun"):
        if executable := shutil.which(name, path=path):
            return Finding("exec", "ok", f"OCI runtime at {executable}")
    message = "Neither runc nor crun is installed, so the exec driver is unavailable"
    return Finding("exec", "warn", message, "Run `apt-get install runc`.")


def check_docker(settings: Mapping[str, Any], alloc_dir: str = "") -> Finding:
    """Query the Docker daemon. settings: the `config` block of the docker plugin."""
    endpoint = (
        settings.get("endpoint") or os.environ.get("DOCKER_HOST") or "unix:///var/run/docker.sock"
    )
    socket_path = endpoint.removeprefix("unix://")
    unavailable = "so the docker driver is unavailable"
    if socket_path != endpoint:
        if not os.path.exists(socket_path):
            installed = shutil.which("dockerd", path=search_path(""))
            command = "systemctl enable --now docker" if installed else "apt-get install docker.io"
            message = f"Docker is not {'running' if installed else 'installed'}, {unavailable}"
            return Finding("docker", "warn", message, f"Run `{command}`.")
        if not os.access(socket_path, os.W_OK):
            fix = "Run this as root, or as a member of the docker group."
            return Finding("docker", "skip", f"No permission to use {socket_path}", fix)
    try:
        is_local = socket_path != endpoint
        info = _local_info(socket_path) if is_local else _remote_info(endpoint, settings.get("tls"))
        hidden = _hidden_directory(socket_path, alloc_dir) if is_local and alloc_dir else ""
    except (OSError, ValueError, http.client.HTTPException) as error:
        message = f"Docker at {endpoint} does not respond, {unavailable}: {error}"
        return Finding("docker", "warn", message, "Check `journalctl -u docker`.")
    if hidden:
        message = f"Docker cannot see {hidden}, so it cannot mount the tasks' directories"
        fix = "Run Docker and the agent with the same view of that directory, or move data_dir."
        if str(info.get("DockerRootDir")).startswith("/var/snap/"):
            fix = (
                "Docker's snap is confined. Save any images and volumes that you need, "
                "then run `snap remove docker && apt-get install docker.io`."
            )
        return Finding("docker", "warn", message, fix)
    if "nvidia" in str(info.get("DefaultRuntime")):
        message = "Docker's default runtime is NVIDIA's, so any container can use every GPU without reserving it"
        fix = "Remove `default-runtime` from /etc/docker/daemon.json, and restart Docker."
        return Finding("docker", "warn", message, fix)
    driver = info.get("CgroupDriver", "unknown")
    return Finding("docker", "ok", f"Docker {info.get('ServerVersion')}, {driver} cgroup driver")


def check_open_files(daemon_config: Path) -> list[Finding]:
    """Report a low limit, which containers inherit from containerd. Docker 29's packages no longer raise it."""
    with contextlib.suppress(OSError):
        if b'"nofile"' in daemon_config.read_bytes():
            return []
    command = ("systemctl", "show", "--property=ActiveState,LimitNOFILESoft", "containerd.service")
    try:
        properties = set(programs.run(command, DOCKER_TIMEOUT_S).stdout.split())
    except OSError:
        return []  # The low limit is systemd's default.
    if properties != {"ActiveState=active", "LimitNOFILESoft=1024"}:
        return []
    message = "Containers can open only 1,024 files and connections, unless they set a ulimit"
    setting = '"default-ulimits": {"nofile": {"Name": "nofile", "Soft": 65536, "Hard": 524288}}'
    fix = f"Add `{setting}` to {daemon_config}, and restart Docker."
    return [Finding("docker", "warn", message, fix)]


def check_nomad_agent(proc: Path) -> list[Finding]:
    """Report a running Nomad agent. Its configuration is not read, so it may be only a server."""
    for file in proc.glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            program, *arguments = file.read_bytes().split(b"\0")
            if os.path.basename(program) == b"nomad" and arguments[:1] == [b"agent"]:
                message = (
                    f"A Nomad agent is running (PID {file.parent.name}). By default, a Nomad client "
                    "kills nomadpy's Docker containers as dangling"
                )
                fix = "Stop it, or set `gc { dangling_containers { enabled = false } }` in its Docker plugin."
                return [Finding("docker", "warn", message, fix)]
    return []


def _hidden_directory(socket_path: str, alloc_dir: str) -> str:
    """Return the directory, or its closest existing parent, if the daemon cannot see it. Otherwise return "".

    Docker checks a container's mounts before it looks for the image, so this request creates and pulls nothing.
    """
    path = Path(os.path.realpath(alloc_dir))
    source = str(next(filter(os.path.exists, (path, *path.parents))))
    mount = {"Type": "bind", "Source": source, "Target": "/alloc"}
    spec = {"Image": f"sha256:{'0' * 64}", "HostConfig": {"Mounts": [mount]}}
    _, body = _local_request(socket_path, "POST", "/containers/create", json.dumps(spec))
    is_hidden = b"path does not exist" in body or b"permission denied" in body
    return source if is_hidden and b"invalid mount config" in body else ""


def _local_info(socket_path: str) -> Any:
    response, body = _local_request(socket_path, "GET", "/info")
    if response.status != 200:
        raise ConnectionError(f"{response.status} {response.reason}")
    return json.loads(body)


def _local_request(
    socket_path: str, method: str, path: str, body: str | None = None
) -> tuple[http.client.HTTPResponse, bytes]:
    """Avoids Docker's SDK, whose import would add a tenth of a second to `cluster init`."""
    with contextlib.closing(http.client.HTTPConnection("docker")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(DOCKER_TIMEOUT_S)
        connection.sock.connect(socket_path)
        connection.request(method, path, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response, response.read()


def _remote_info(endpoint: str, tls: Any) -> Any:
    import docker

    try:
        if isinstance(tls, dict) and tls.get("cert"):
            certificate = (tls["cert"], tls.get("key", ""))
            tls = docker.TLSConfig(client_cert=certificate, ca_cert=tls.get("ca"), verify=True)
        else:
            tls = False
        client = docker.APIClient(endpoint, timeout=DOCKER_TIMEOUT_S, tls=tls)
        with contextlib.closing(client):
            return client.info()
    except docker.errors.DockerException as error:
        raise ConnectionError(str(error)) from error


def check_cni(config: Config, path: str) -> Finding:
    """Check the prerequisites of bridge networking. path: where to look for iptables."""
    client = config.client
    plugin_path = f"{client.cni_path}:{PACKAGED}"
    unavailable = "so bridge networking is unavailable"
    if missing := [name for name in NEEDED if not shutil.which(name, path=plugin_path)]:
        return Finding(
            "cni",
            "warn",
            f"CNI plugins are missing ({', '.join(missing)}), {unavailable}",
            "Run `apt-get install containernetworking-plugins`, or set client.cni_path.",
        )
    if not any(shutil.which(name, path=path) for name in VARIANTS):
        message = f"iptables is not installed, {unavailable}"
        return Finding("cni", "warn", message, "Run `apt-get install iptables`.")
    bridge = NetworkSettings(
        bridge=client.bridge_network_name,
        subnet=client.bridge_network_subnet,
        subnet_ipv6=client.bridge_network_subnet_ipv6,
    )
    if overlap(bridge):
        message = f"Another interface has an address in {bridge.subnet}, {unavailable}"
        return Finding("cni", "warn", message, "Set client.bridge_network_subnet to a free range.")
    return Finding("cni", "ok", f"CNI plugins and iptables are installed; subnet {bridge.subnet}")
