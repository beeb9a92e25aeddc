"""Read volumes and image metadata from the Docker on the user's machine."""

import contextlib
import json
import os
import posixpath
import re
import subprocess
import tarfile
from typing import IO, Any

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.progress import Listener, ProgressEvent, log_event
from nomadpy.importers.model import slug
from nomadpy.local.docker_cli import Docker
from nomadpy.models.images import DATA_DIRECTORY, MAX_IMAGE_BYTES, PREFIX
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.building.data_images import WHITEOUT

_LABEL = "com.docker.compose."
_QUERY_TIMEOUT_S = 60


def image_volumes(
    image: str, platform: str, report: Listener = log_event, docker: Docker | None = None
) -> list[str]:
    """Return an image's VOLUME paths, pulling it if necessary. platform: the nodes'. Raises CliError."""
    is_in_cluster = image.startswith(PREFIX)
    name = image.partition("@")[2] if is_in_cluster else image
    docker, architecture = docker or Docker(), platform.partition("/")[2]
    inspected = docker.image(name, architecture)
    if inspected is None and not is_in_cluster:
        report(ProgressEvent(one_line(f"Pulling {image} to find its volumes"), "image", image))
        try:
            docker.run("pull", "--quiet", "--", image, timeout_s=None)
        except CliError as failure:
            if "no matching manifest" not in str(failure):
                raise
            docker.run("pull", "--quiet", f"--platform={platform}", "--", image, timeout_s=None)
        inspected = docker.image(name, architecture)
    if inspected is None:
        raise CliError(f"Docker has no such image: {name}")
    return inspected.volumes


def compose_volumes(project: str) -> dict[str, list[str]]:
    """Return a Compose project's volumes, as `StackStorage.docker_volumes`. Raises CliError."""
    names = _docker("volume", "ls", "--quiet", _project_filter(project)).split()
    volumes = {
        volume["Labels"].get(f"{_LABEL}volume", volume["Name"]): [volume["Name"]]
        for volume in _inspect("volume", names)
    }
    exclude_one_offs = f"--filter=label={_LABEL}oneoff=False"
    ids = _docker("ps", "--all", "--quiet", _project_filter(project), exclude_one_offs).split()
    # Names end in the replica number.
    for container in sorted(_inspect("container", ids), key=lambda c: (len(c["Name"]), c["Name"])):
        service = slug(container["Config"]["Labels"].get(f"{_LABEL}service", ""))
        for mount in container.get("Mounts") or ():
            if re.fullmatch(r"[0-9a-f]{64}", mount.get("Name", "")):
                key = f"{service}:{posixpath.normpath(mount['Destination'])}"
                volumes.setdefault(key, []).append(mount["Name"])
    return volumes


def writers(source: str) -> list[str]:
    """Return the running containers that can write to a Docker volume or local directory. Raises CliError."""
    containers = _inspect(
        "container", _docker("ps", "--quiet", f"--filter=volume={source}").split()
    )
    return [
        container["Name"].lstrip("/")
        for container in containers
        if any(
            mount["RW"] and source in (mount.get("Name"), mount["Source"])
            for mount in container["Mounts"]
        )
    ]


def export_volume(name: str, layer: IO[bytes]) -> None:
    """Write a Docker volume's files as an image layer, through a container that never starts. Raises CliError."""
    with contextlib.ExitStack() as cleanup:
        image = _docker("import", "-", stdin=bytes(tarfile.RECORDSIZE)).strip()
        cleanup.callback(_docker, "image", "rm", image)
        mount = f"--volume={name}:{DATA_DIRECTORY}:ro"
        container = _docker("create", "--network=none", mount, image, "/never-started").strip()
        cleanup.callback(_docker, "rm", container)
        _docker("cp", f"{container}:{DATA_DIRECTORY}", "-", stdout=layer, timeout_s=None)
    if layer.seek(0, os.SEEK_END) > MAX_IMAGE_BYTES:
        raise CliError(
            f"The Docker volume {name} exceeds {MAX_IMAGE_BYTES >> 30} GiB. Copy its files to a node, "
            "and add that directory with `nomadpy volume register`."
        )
    layer.seek(0)
    with tarfile.open(fileobj=layer, mode="r:") as archive:
        for member in archive:
            if posixpath.basename(member.name).startswith(WHITEOUT):
                raise CliError(
                    f"Cannot copy {member.name!r} in the Docker volume {name}, because Docker "
                    f"reserves names that start with {WHITEOUT}. Rename it."
                )


def compose_name(project: str) -> str:
    """Normalize a project's name as Compose does."""
    return re.sub(r"[^a-z0-9_-]", "", project.lower()).lstrip("_-")


def creation_times(volumes: list[str]) -> set[tuple[str, str]]:
    """Return each volume's name and creation time. Raises CliError."""
    return {(row["Name"], row.get("CreatedAt", "")) for row in _inspect("volume", volumes)}


def _project_filter(project: str) -> str:
    return f"--filter=label={_LABEL}project={compose_name(project)}"


def _inspect(kind: str, names: list[str]) -> list[dict[str, Any]]:
    return json.loads(_docker(kind, "inspect", "--", *names)) if names else []


def _docker(
    *arguments: str,
    stdin: bytes = b"",
    stdout: IO[bytes] | int = subprocess.PIPE,
    timeout_s: float | None = _QUERY_TIMEOUT_S,
) -> str:
    try:
        done = subprocess.run(
            ["docker", *arguments],
            input=stdin,
            stdout=stdout,
            stderr=subprocess.PIPE,
            timeout=timeout_s,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CliError(f"Cannot run docker: {error}") from error
    if done.returncode:
        reason = one_line(done.stderr.decode(errors="replace").strip())
        raise CliError(f"docker {arguments[0]} failed: {reason}")
    return (done.stdout or b"").decode(errors="replace")
