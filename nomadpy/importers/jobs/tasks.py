"""Generate a `task` block for a container, and collect its variable items."""

import base64
import itertools
import json
import math
import posixpath
from dataclasses import dataclass, field

from nomadpy.importers.jobs.hcl_text import Block, Verbatim, duration
from nomadpy.importers.model import (
    MARK,
    MHZ_PER_CORE,
    Container,
    File,
    Group,
    Mount,
    Restart,
    Secret,
    identifier,
    slug,
)
from nomadpy.jobspec.docker_needs import nfs_volume
from nomadpy.models.allocations.reserved_directories import SCRATCH_DIR
from nomadpy.models.jobs.lifecycle import START_AFTER, STARTUP_CHECK
from nomadpy.models.jobs.resources import NOMINAL_SHARE
from nomadpy.models.jobs.stack_meta import SUPPLIED_SECRET
from nomadpy.runtime.errors import InvalidRequestError

VOLUME_KINDS = ("volume", "member", "external")
OPEN_FOLDERS = ("data", "tmp")
"""The allocation directories that every user can write to."""
_MIN_MEMORY_MB = 10
_YEAR_S = 365 * 86400


@dataclass
class Variables:
    """A group's two variables, both readable by its tasks without a policy.

    The importer manages the one at `imported_path`. The user supplies the one at `supplied_path`.
    """

    namespace: str
    job: str
    group: str
    imported: dict[str, str] = field(default_factory=dict, repr=False)
    supplied: set[str] = field(default_factory=set)
    suffix: str = ""
    """Appended to `imported_path` if each release has its own variable."""

    @property
    def supplied_path(self) -> str:
        """The path for secrets that the files only reference."""
        return f"nomad/jobs/{self.job}"

    @property
    def imported_path(self) -> str:
        """The path for secrets whose values are in the files."""
        return f"{self.supplied_path}/{self.group}{self.suffix}"

    def keep(self, secret: Secret) -> str:
        """Add a secret, and return its variable's path. Binary content is stored as base64."""
        key = identifier(secret.name)
        if secret.content is None:
            self.supplied.add(key)
            return self.supplied_path
        stored = secret.content if _is_text(secret.content) else base64.b64encode(secret.content)
        if self.imported.setdefault(key, stored.decode()) != stored.decode():
            raise InvalidRequestError(f'two different secrets are named "{key}"; rename one')
        return self.imported_path


def task_block(
    container: Container,
    group: Group,
    hosts: list[str],
    variables: Variables,
    *,
    has_deployments: bool = False,
) -> Block:
    """hosts: extra /etc/hosts entries. has_deployments: whether a changed secret can roll out as a deployment."""
    supplied_mode = "deploy" if has_deployments else ""
    wait_s = container.stop_wait_s
    task = Block(
        "task",
        container.name,
        driver="docker" if container.image else "exec",
        user=container.user,
        leader=container.leader or None,
        kill_signal=container.stop_signal or ("" if container.image else "SIGTERM"),
        kill_timeout=None if wait_s is None else duration(wait_s),
        meta=_meta(container),
        env=container.env,
    )
    if container.has_token:
        task.add("identity", env=True)
    if container.stage:
        task.add("lifecycle", hook=container.stage, sidecar=container.sidecar or None)
    task.blocks.append(_docker(container, group, hosts) if container.image else _exec(container))
    for path in sorted({variables.keep(secret) for secret in container.secrets}):
        name = SUPPLIED_SECRET if path == variables.supplied_path else "imported"
        mode = supplied_mode if name == SUPPLIED_SECRET else ""
        task.add("secret", name, provider="nomad", path=path, change_mode=mode)
    task.blocks += [
        _template(file, at, variables, supplied_mode) for at, file in enumerate(container.files)
    ]
    for mount in container.mounts:
        if mount.kind in VOLUME_KINDS and mount.target:
            task.add(
                "volume_mount",
                volume=mount.source,
                destination=mount.target,
                read_only=mount.read_only or None,
            )
    for download in container.downloads:
        directory, name = posixpath.split(download.name)
        destination = directory and f"local/{directory}"
        artifact = task.add("artifact", source=download.url, destination=destination, chown=True)
        if name or not download.unpack:
            artifact.add("options", archive="" if download.unpack else "false", filename=name)
    for name, (program, *args) in container.actions.items():
        task.add("action", name, command=program, args=args)
    if container.restart is not None:
        task.blocks.append(restart_block(container.restart))
    task.blocks.append(_resources(container))
    return task


def startup_check_name(task: str) -> str:
    """Return the name of a task's startup check."""
    return f"{task}-startup"


def _meta(container: Container) -> dict[str, str]:
    meta = dict(container.meta)
    if container.after:
        meta[START_AFTER] = " ".join(container.after)
    if any(check.is_startup for check in container.checks):
        meta[STARTUP_CHECK] = startup_check_name(container.name)
    return meta


def restart_block(restart: Restart) -> Block:
    """Return a `restart` block. Without a window, a one-year interval approximates the task's lifetime."""
    attempts, delay_s, window_s = restart
    if attempts is None:
        attempts, interval_s, mode = 10, max(60, 12 * delay_s), "delay"
    else:
        interval_s, mode = max(window_s or _YEAR_S, attempts * delay_s), "fail"
    return Block(
        "restart",
        attempts=attempts,
        delay=duration(delay_s),
        interval=duration(interval_s),
        mode=mode,
    )


def _exec(container: Container) -> Block:
    words = [*container.entrypoint, *container.args]
    if not words:
        raise InvalidRequestError("it has neither an image nor a command")
    return Block("config", command=words[0], args=words[1:], work_dir=container.work_dir)


def _docker(container: Container, group: Group, hosts: list[str]) -> Block:
    options = {key: value for key, value in container.options.items() if value}
    options["extra_hosts"] = [*options.get("extra_hosts", ()), *hosts]
    if container.memory_limit_mb > _memory_mb(container):
        # Unlike memory_max, this applies without oversubscription.
        options["memory_hard_limit"] = math.ceil(container.memory_limit_mb)
    config = Block(
        "config",
        image=container.image,
        entrypoint=container.entrypoint,
        args=container.args,
        work_dir=container.work_dir,
        network_mode="host" if group.network == "host" else "",
        volumes=_binds(container, group),
        mounts=nfs_mounts(container),
        seed_volumes=[
            mount.target for mount in container.mounts if mount.seeded and mount.kind != "nfs"
        ],
        **options,
    )
    for mount in container.mounts:
        if mount.kind == "image":
            config.add(
                "image_mount",
                image=mount.source,
                target=mount.target,
                file=mount.file,
                key=mount.key,
            )
        elif mount.subpath and mount.kind != "scratch":
            config.add("volume_subpath", target=mount.target, path=mount.subpath)
    return config


def nfs_mounts(container: Container) -> list[dict[str, object]]:
    """Return the `mounts` option for a container's NFS shares."""
    return [
        {
            "source": nfs_volume(dict(mount.nfs_options)),
            "target": mount.target,
            "readonly": mount.read_only,
            "volume_options": {
                "no_copy": not mount.seeded,
                "driver_config": {"name": "local", "options": dict(mount.nfs_options)},
            },
        }
        for mount in container.mounts
        if mount.kind == "nfs"
    ]


def scratch_names(group: Group) -> list[str]:
    """The directories that the tasks of a group share."""
    mounts = (mount for container in group.containers for mount in container.mounts)
    return list(dict.fromkeys(mount.source for mount in mounts if mount.kind == "scratch"))


def scratch_directories(group: Group) -> dict[str, str]:
    """Return where each shared directory is in the allocation. Any client can run a group that needs only OPEN_FOLDERS."""
    mounts = [mount for container in group.containers for mount in container.mounts]
    divided = {mount.source for mount in mounts if mount.subpath}
    names = scratch_names(group)
    whole = (name for name in names if name not in divided)
    paths = {name: f"{SCRATCH_DIR}/{identifier(name)}" for name in names}
    return paths | {
        name: f"alloc/{folder}" for name, folder in zip(whole, OPEN_FOLDERS, strict=False)
    }


def _binds(container: Container, group: Group) -> list[str]:
    directories = scratch_directories(group)
    binds = list(dict.fromkeys(_file_bind(file, at) for at, file in enumerate(container.files)))
    for mount in container.mounts:
        if mount.kind in ("host", "sandbox"):
            binds.append((mount.source, mount.target, mount.read_only))
        elif mount.kind == "scratch":
            source = posixpath.join("..", directories[mount.source], mount.subpath).rstrip("/")
            binds.append((source, mount.target, mount.read_only))
    for source, target, _ in binds:
        if ":" in source + target:
            raise InvalidRequestError(f"invalid mount {target}: mount paths cannot contain a colon")
    return [f"{source}:{target}{':ro' if read_only else ''}" for source, target, read_only in binds]


def _file_bind(file: File, number: int) -> tuple[str, str, bool]:
    if mount := file.copied_with:
        return _copy_directory(mount), mount.target, mount.read_only
    return _destination(file, number), file.target, True


def _copy_directory(mount: Mount) -> str:
    """The secrets directory is private, but too small to write to, and its files cannot be executed."""
    is_private = mount.read_only and mount.kind != "sandbox"
    return f"{'secrets' if is_private else 'local'}/{slug('dir', identifier(mount.target))}"


def _destination(file: File, number: int) -> str:
    if mount := file.copied_with:
        return f"{_copy_directory(mount)}/{posixpath.relpath(file.target, mount.target)}"
    directory = "secrets" if isinstance(file.content, Secret) else "local"
    return f"{directory}/{slug(number, posixpath.basename(file.target))}"


def _template(file: File, number: int, variables: Variables, supplied_mode: str) -> Block:
    block = Block(
        "template",
        destination=_destination(file, number),
        perms=f"{file.mode:04o}",
        uid=file.uid,
        gid=file.gid,
    )
    content = file.content
    if isinstance(content, Secret):
        if content.content is None and supplied_mode:
            block.attributes["change_mode"] = supplied_mode
        decoded = "" if _is_text(content.content or b"") else " | base64Decode"
        item = f"(index . `{identifier(content.name)}`).Value{decoded}"
        data = f"{{{{ with nomadVar `{variables.keep(content)}` }}}}{{{{ {item} }}}}{{{{ end }}}}"
    elif isinstance(content, str):
        # Literal text and references alternate.
        data = "".join(
            f"{{{{ {'env ' * (at % 2)}{json.dumps(part)} }}}}"
            for at, part in enumerate(content.split(MARK))
        )
    elif not content or not _is_text(content):
        data = f"{{{{ base64Decode `{base64.b64encode(content).decode()}` }}}}"
    else:
        data = content.decode()
        if "{{" in data:
            # Using a delimiter that does not occur in the file makes all of it plain text.
            unused = (f"[[{n}[" for n in itertools.count() if f"[[{n}[" not in data)
            block.attributes["left_delimiter"] = next(unused)
    block.attributes["data"] = Verbatim(data)
    return block


def _is_text(content: bytes) -> bool:
    return b"\0" not in content and content.decode(errors="ignore").encode() == content


def _memory_mb(container: Container) -> int:
    return max(_MIN_MEMORY_MB, math.ceil(container.memory_mb)) if container.memory_mb else 0


def _resources(container: Container) -> Block:
    limit_mb = math.ceil(container.memory_limit_mb)
    above = (container.borrows or not container.image) and limit_mb > _memory_mb(container)
    block = Block(
        "resources",
        cpu=max(1, round(container.cores * MHZ_PER_CORE)) if container.cores else None,
        memory=_memory_mb(container) or None,
        memory_max=limit_mb if above or limit_mb < 0 else None,
        resize=container.resize or None,
    )
    if container.gpus:
        share = NOMINAL_SHARE if container.shares_gpus else None
        block.add("device", "gpu", count=container.gpus, share=share)
    return block
