"""Check what a client needs to run tasks: cgroups, an OCI runtime, Docker and CNI plugins."""

from __future__ import annotations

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

CONTROLLERS = ("cpu", "cpuset", "memory", "pids")
DOCKER_TIMEOUT_S = 10


def check_runtimes(config: Config) -> list[Finding]:
    """Run the checks of this module."""
    docker = check_docker(config.plugins.get("docker", {}))
    return [
        check_cgroups(cgroups.detect()),
        check_oci_runtime(search_path("")),
        docker,
        *(check_nomad_agent(Path("/proc")) if docker.status == "ok" else ()),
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


def check_docker(settings: Mapping[str, Any]) -> Finding:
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
    except (OSError, ValueError, http.client.HTTPException) as error:
        message = f"Docker at {endpoint} does not respond, {unavailable}: {error}"
        return Finding("docker", "warn", message, "Check `journalctl -u docker`.")
    if "nvidia" in str(info.get("DefaultRuntime")):
        message = "Docker's default runtime is NVIDIA's, so any container can use every GPU without reserving it"
        fix = "Remove `default-runtime` from /etc/docker/daemon.json, and restart Docker."
        return Finding("docker", "warn", message, fix)
    driver = info.get("CgroupDriver", "unknown")
    return Finding("docker", "ok", f"Docker {info.get('ServerVersion')}, {driver} cgroup driver")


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


def _local_info(socket_path: str) -> Any:
    """Avoids Docker's SDK, whose import would add a tenth of a second to `cluster init`."""
    with contextlib.closing(http.client.HTTPConnection("docker")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(DOCKER_TIMEOUT_S)
        connection.sock.connect(socket_path)
        connection.request("GET", "/info")
        response = connection.getresponse()
        if response.status != 200:
            raise ConnectionError(f"{response.status} {response.reason}")
        return json.load(response)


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
