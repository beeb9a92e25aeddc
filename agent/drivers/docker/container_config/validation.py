"""Validate a task's Docker config without a node. Pure."""

from typing import Any

from nomadpy.agent.drivers.config_schema import decode, problems, seconds
from nomadpy.agent.drivers.docker.policy import (
    DockerTaskConfig,
)
from nomadpy.models.images import parse_reference
from nomadpy.pki import mounted_files


def config_errors(config: dict[str, Any]) -> list[str]:
    """Return every config error that can be detected without knowing the node."""
    errors = problems(config, DockerTaskConfig)
    if errors:
        return errors
    parsed = decode(config, DockerTaskConfig)
    if not parsed.image and not parsed.load:
        errors.append("image must not be empty")
    if parsed.image_pull_timeout:
        try:
            seconds(parsed.image_pull_timeout, "image_pull_timeout")
        except ValueError as error:
            errors.append(str(error))
    if parsed.isolation:
        errors.append(
            "isolation is only supported on Windows; use runtime to select a different kind of isolation"
        )
    if parsed.oom_score_adj is not None and not 0 <= parsed.oom_score_adj <= 1000:
        errors.append(f"oom_score_adj must be between 0 and 1000, not {parsed.oom_score_adj}")
    if parsed.auth is not None and parsed.auth.variable and parsed.auth.password:
        errors.append("auth: only one of password and variable may be set")
    for mount in (*parsed.mount, *parsed.mounts):
        if mount.type not in ("bind", "volume", "tmpfs"):
            errors.append(f"unknown mount type {mount.type!r}; use bind, volume or tmpfs")
        if mount.type == "tmpfs" and mount.source:
            errors.append(f"mount {mount.target}: a tmpfs mount cannot have a source")
        if mount.type == "bind" and not mount.source:
            errors.append(f"mount {mount.target}: a bind mount requires a source")
    for files in parsed.image_mount:
        if parse_reference(files.image) is None:
            errors.append(
                f"image_mount {files.target}: image must be a reference that `nomadpy image push` prints"
            )
        if not files.target.startswith("/") or ":" in files.target:
            errors.append(f"image_mount {files.target}: target must be absolute and have no colon")
        if files.key and not mounted_files.is_key(files.key):
            errors.append(f"image_mount {files.target}: key must have 64 hexadecimal digits")
        if files.file == ".." or {"/", ":", "\0"} & set(files.file):
            errors.append(
                f"image_mount {files.target}: file must be a name without a slash or colon"
            )
    errors += [
        f"volume_subpath {part.target}: path must be relative and stay inside the volume"
        for part in parsed.volume_subpath
        if part.path[:1] in ("", "/") or ".." in part.path.split("/") or "\0" in part.path
    ]
    for volume in parsed.volumes:
        if not 2 <= len(volume.split(":")) <= 3:
            errors.append(f"volume {volume!r} must be HOST:CONTAINER or HOST:CONTAINER:MODE")
    for name, value in parsed.ulimit.items():
        if not all(part.removeprefix("-").isdecimal() for part in value.split(":", 1)):
            errors.append(f"ulimit {name}={value!r} must be SOFT or SOFT:HARD")
    if parsed.ports and parsed.port_map:
        errors.append("only one of ports and port_map may be set")
    return errors
