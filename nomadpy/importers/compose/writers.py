"""Decide which of a project's mounts may have several writers. In doubt, a mount has one."""

import posixpath
import re
from typing import NamedTuple

from nomadpy.importers.compose.ports import image_name
from nomadpy.importers.compose.runs import DISPATCH, SCHEDULE
from nomadpy.importers.compose.storage import SHARED, has_bind_at
from nomadpy.importers.model import Container, Mount, Workload
from nomadpy.importers.source import Field
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.jobspec.validation.hazards import is_database_path
from nomadpy.models.jobs.shared_mounts import SHARED_KEY, SINGLE_WRITER_KEY, encode_paths
from nomadpy.models.nodes.volume_contents import is_named_for_plain_files

_SHAREABLE_KINDS = ("volume", "external", "nfs", "host")
_DATA_STORE = re.compile(
    r"cassandra|clickhouse|cockroach|consul|couch|elasticsearch|etcd|influx|kafka|keydb|loki|mariadb|meilisearch|minio|mongo"
    r"|mssql|mysql|nats|neo4j|opensearch|percona|pgvector|postg|prometheus|qdrant|rabbitmq|redis|solr|timescale|valkey|zookeeper"
)
_DOUBTFUL_PATH = re.compile(
    r"/(run|tmp|var/(lib|run))(/.*)?|/var/www(/html)?|/root|/home/[^/]+|.*[/._-](db|database|pgdata|sqlite3?|sock|sockets?)"
)
"""Where programs keep their databases and sockets, or code that they upgrade in place."""
_EXCLUSIVE_SUFFIXES = (".db", ".pid", ".sock", ".socket")
_WORKER = re.compile(r"celery|consume|horizon|queue|sidekiq|worker")
_PROXY = re.compile(r"apache|caddy|httpd|nginx|proxy|traefik")
_ASSET_BUILD = re.compile(
    r"collectstatic|assets?[:.](compile|deploy|install|precompile)|asset-map:compile|phx\.digest"
)


class _Use(NamedTuple):
    """One container's mount. application: identifies the container's code."""

    workload: Workload
    container: Container
    mount: Mount
    application: str = ""

    @property
    def is_main(self) -> bool:
        """Whether the container is the workload's own, and not one that shares its network."""
        return self.container is self.workload.groups[0].containers[0]

    @property
    def role(self) -> tuple[str, str, str]:
        """What two uses have in common if the same application uses the same files in the same way."""
        return self.application, self.mount.subpath, posixpath.normpath(self.mount.target)

    @property
    def is_database(self) -> bool:
        image = image_name(self.workload.origin) if self.is_main else self.container.image
        is_pgdata = f"{self.container.env.get('PGDATA')}/".startswith(_directory(self.mount))
        return is_pgdata or is_database_path(image, self.mount.target)


def decide_writers(workloads: list[Workload]) -> None:
    """Set `Mount.is_shared`, and record it in the tasks. The jobs' types must be known. Raises InvalidRequestError."""
    by_source: dict[str, list[_Use]] = {}
    applications = _applications(workloads)
    for use in (use for workload in workloads for use in _writes(workload)):
        application = applications[use.workload.id] if use.is_main else f"task {use.container.name}"
        by_source.setdefault(use.mount.source, []).append(use._replace(application=application))
    awaited = {
        wait.job
        for workload in workloads
        for wait in workload.groups[0].waits
        if wait.condition == "complete"
    }
    served = _served_sources(workloads)
    for source, uses in by_source.items():
        for use in uses:
            _check_declaration(use)
        for use in _shared_uses(uses, awaited, is_served=source in served):
            mounts = use.container.mounts
            mounts[mounts.index(use.mount)] = use.mount._replace(is_shared=True)
    for workload in workloads:
        for container in workload.groups[0].containers:
            _record(container)


def runs_several_instances(workload: Workload) -> bool:
    """Return whether the file itself runs two instances of a service at the same time."""
    order = workload.origin["deploy"]["update_config"]["order"]
    return workload.groups[0].count > 1 or order.value == "start-first"


def advise_sharing(workload: Workload, workloads: list[Workload]) -> None:
    """Tell the user how to avoid the pause in a web service's updates."""
    uses = [use for use in _writes(workload) if not use.mount.is_shared]
    if not uses or any(use.is_database or use.mount.is_shared is False for use in uses):
        return
    is_routed = any(endpoint.routes for endpoint in workload.groups[0].endpoints)
    if not (is_routed or any(_is_proxy_for(other, workload) for other in workloads)):
        return
    if not any(has_bind_at(workload.origin, use.mount.target) for use in uses):
        remedy = f"set `{SHARED}: true` on the volume"
    else:
        remedy = "set deploy.update_config.order to start-first"
    paths = ", ".join(use.mount.target for use in uses)
    workload.origin.differs(
        f"it writes to {paths}, so requests wait while an update restarts it; "
        f"if two instances can share those files, {remedy}"
    )


def _writes(workload: Workload) -> list[_Use]:
    return [
        _Use(workload, container, mount)
        for container in workload.groups[0].containers
        for mount in container.mounts
        if mount.kind in _SHAREABLE_KINDS and not mount.read_only
    ]


def _check_declaration(use: _Use) -> None:
    if use.mount.is_shared and use.is_database:
        raise use.workload.origin.error(
            f"keeps database files at {use.mount.target}, which two writers would corrupt; "
            f"remove {SHARED} from that volume"
        )
    if use.mount.is_shared is False and runs_several_instances(use.workload):
        raise use.workload.origin.error(
            f"would run two instances on the volume at {use.mount.target}, which has `{SHARED}: false`; "
            "use one replica without start-first, or remove that key"
        )


def _shared_uses(uses: list[_Use], awaited: set[str], *, is_served: bool) -> list[_Use]:
    """Return the writers of one volume whose application, as the file shows, already writes to it concurrently."""
    if any(use.is_database or use.mount.is_shared is not None for use in uses):
        return []
    roles = {use.role for use in uses if runs_several_instances(use.workload)}
    if len(uses) < 2 or any(map(_is_doubtful, uses)):
        return [use for use in uses if use.role in roles]
    standing = [
        use for use in uses if use.workload.id not in awaited and _keeps_running(use.workload)
    ]
    writers: dict[tuple[str, str, str], set[str]] = {}
    for use in standing:
        writers.setdefault(use.role, set()).add(use.workload.id)
    roles |= {role for role, jobs in writers.items() if len(jobs) > 1}
    # The one-off command itself is not marked, because a change to its job would run it again.
    published = {
        use.role
        for use in uses
        if use not in standing and _publishes_files(use, is_served=is_served)
    }
    return [use for use in uses if use.role in roles or (use.role in published and use in standing)]


def _publishes_files(use: _Use, *, is_served: bool) -> bool:
    """Whether a one-off command writes static files. A migration of SQLite has the same shape, so this takes two signs."""
    if use.workload.type != "batch" or not is_named_for_plain_files(use.mount.target):
        return False
    return is_served or bool(_ASSET_BUILD.search(use.container.settings_text()))


def _served_sources(workloads: list[Workload]) -> set[str]:
    """Return the volumes that a web server mounts read-only."""
    return {
        mount.source
        for workload in filter(_is_proxy, workloads)
        for mount in workload.groups[0].containers[0].mounts
        if mount.read_only
    }


def _keeps_running(workload: Workload) -> bool:
    """A setup step or a backup task may use the application's image without ever writing next to it."""
    service = workload.origin
    group = workload.groups[0]
    if service["profiles"] or service[SCHEDULE] or service[DISPATCH] or not group.count:
        return False
    words = " ".join([group.name, *group.containers[0].args])
    return "backup" not in group.name and (
        workload.type == "service" or bool(_WORKER.search(words))
    )


def _is_doubtful(use: _Use) -> bool:
    """Whether something suggests files that two versions must not use, whoever else mounts them."""
    mount = use.mount
    if mount.kind == "host" and why_not_data(mount.source, mount.target):
        return True
    if _DATA_STORE.match(image_name(use.workload.origin)):
        return True
    if _DOUBTFUL_PATH.fullmatch(posixpath.normpath(mount.target)):
        return True
    settings = use.container.settings_text()
    paths = re.findall(r"[\w./-]+", settings)
    directory = _directory(mount)
    return "sqlite" in settings.lower() or any(
        directory in path and path.endswith(_EXCLUSIVE_SUFFIXES) for path in paths
    )


def _directory(mount: Mount) -> str:
    return posixpath.join(posixpath.normpath(mount.target), "")


def _applications(workloads: list[Workload]) -> dict[str, str]:
    """Return each job's Dockerfile, or else its image. A service may use the image that another one builds."""
    images = {job.id: job.origin["image"].text(job.id) for job in workloads}
    dockerfiles = {
        images[job.id]: _dockerfile(job.origin["build"]) for job in workloads if job.origin["build"]
    }
    return {job_id: dockerfiles.get(image, image) for job_id, image in images.items()}


def _dockerfile(build: Field) -> str:
    if not build.is_text and build["dockerfile_inline"]:
        return str(build["dockerfile_inline"].value)
    context = build.value if build.is_text else build["context"].value
    dockerfile = None if build.is_text else build["dockerfile"].value
    path = posixpath.join(str(context or "."), str(dockerfile or "Dockerfile"))
    return posixpath.normpath(posixpath.join(posixpath.dirname(build.file), path))


def _is_proxy(workload: Workload) -> bool:
    return bool(_PROXY.search(f"{workload.groups[0].name} {image_name(workload.origin)}"))


def _is_proxy_for(proxy: Workload, backend: Workload) -> bool:
    group = proxy.groups[0]
    if proxy is backend or not _is_proxy(proxy):
        return False
    sources = {use.mount.source for use in _writes(backend)}
    return any(wait.job == backend.id for wait in group.waits) or any(
        mount.source in sources for mount in group.containers[0].mounts
    )


def _record(container: Container) -> None:
    written = [mount for mount in container.mounts if not mount.read_only]
    for key, is_shared in ((SHARED_KEY, True), (SINGLE_WRITER_KEY, False)):
        if paths := [mount.target for mount in written if mount.is_shared is is_shared]:
            container.meta[key] = encode_paths(paths)
