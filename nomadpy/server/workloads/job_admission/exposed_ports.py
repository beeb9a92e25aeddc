"""Check services that a proxy or a route exposes on a port number instead of a port label."""

from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.network.ingress import has_routing_tags
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.state.reads import Reads
from nomadpy.state.tables.service_blocks import has_own_network, service_blocks


def undeclared_ports(
    job: Job, settings: ServerSettings, reads: Reads
) -> tuple[list[str], list[str]]:
    """Return errors and warnings."""
    errors, warnings = [], []
    for group in job.task_groups or ():
        for _, service in service_blocks(group):
            port = service.port_label
            is_routed = service.ingress or (
                settings.ingress_tags and has_routing_tags(service.tags)
            )
            if service.address or not (is_routed or service.proxy):
                continue
            if not (port.isdigit() or "${" in port) or port in _declared(group):
                continue
            subject = f'service "{service.name}" exposes port {port}, which group "{group.name}" does not declare'
            fix = "Add the port to the network block, and use its label"
            if has_own_network(group):
                is_bridge = any(network.mode == "bridge" for network in group.networks or ())
                if is_bridge and not (service.meshed or cluster_network(reads).enabled):
                    warnings.append(
                        f"{subject}, so without the cluster network only an instance's own node can reach it. {fix}"
                    )
            elif service.address_mode == "driver":
                continue
            elif settings.require_declared_ports and job.namespace != "default":
                errors.append(f"{subject}, and the servers set require_declared_ports. {fix}")
            else:
                warnings.append(
                    f"{subject}, so it gets no traffic on a node where the agent or another allocation has that port. {fix}"
                )
    return errors, warnings


def _declared(group: TaskGroup) -> set[str]:
    """Return the group's port labels, and the numbers of its static ports."""
    networks = group.networks or ()
    static = [port for network in networks for port in network.reserved_ports or ()]
    dynamic = [port for network in networks for port in network.dynamic_ports or ()]
    return {port.label for port in (*static, *dynamic)} | {str(port.value) for port in static}
