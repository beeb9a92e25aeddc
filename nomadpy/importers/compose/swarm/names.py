"""The names that Swarm gives a service and its tasks: STACK_SERVICE, and hostnames with templates."""

from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.swarm.templates import INDEX, SLOT, TASK_ID, Templates, is_template
from nomadpy.importers.model import MARK, Workload, reference, slug
from nomadpy.importers.source import Field
from nomadpy.models.network.service_tags import ALIAS_TAG

_MAX_HOSTNAME = 63
_ID_LENGTH = 36


def full_names(project: Project, name: str, settings: str) -> list[str]:
    """Return a service's STACK_SERVICE names for /etc/hosts. settings: the text of all services' settings.

    A new entry replaces every container, so a stack that runs without them gets only those that it mentions.
    """
    deployed, prefix = project.storage.deployed, f"{project.inputs.name}_"
    full_hosts = (host for host in deployed.host_names if host.startswith(f"tasks.{prefix}"))
    is_named = any(host not in settings for host in full_hosts)
    full_name = prefix + name
    names = [full_name, f"tasks.{full_name}"]
    if not deployed.mounts or is_named:
        return names
    return [host for host in names if host in settings or host in deployed.host_names]


def hostname_of(project: Project, service: Field) -> str:
    """Return a service's hostname, or "" if it has none or its template cannot be converted."""
    field = service["hostname"]
    if not is_template(field.text()):
        return field.text().replace("_", "-")
    hostname = Templates(project, service).expand(field.text(), field) or ""
    literal_length = sum(map(len, hostname.split(MARK)[::2]))
    id_count = hostname.count(TASK_ID) + hostname.count(reference("node.unique.id"))
    if TASK_ID in hostname and literal_length + id_count * _ID_LENGTH > _MAX_HOSTNAME:
        field.differs("it has only the first 8 characters of the task ID, which is longer here")
        return hostname.replace(TASK_ID, reference("NOMAD_SHORT_ALLOC_ID"))
    return hostname


def publish_hostname(project: Project, workload: Workload) -> None:
    """Make each instance's templated hostname resolve for the other containers, once the endpoints are final."""
    group, field = workload.groups[0], workload.origin["hostname"]
    if not (group.hostname and is_template(field.text())):
        return
    if project.in_cluster_network:
        for endpoint in group.endpoints[:1]:
            endpoint.tags.append(f"{ALIAS_TAG}{group.hostname}.{slug(project.inputs.name)}")
    elif MARK in group.hostname.replace(SLOT, "").replace(INDEX, ""):
        field.blocks("other containers can resolve this hostname only in the cluster network")
    elif MARK in group.hostname:
        if not group.endpoints:
            field.blocks("outside the cluster network, it resolves only if `expose` lists a port")
        for endpoint in group.endpoints:
            if endpoint.hosts:
                endpoint.members = [group.hostname.replace(INDEX, "{}")]
