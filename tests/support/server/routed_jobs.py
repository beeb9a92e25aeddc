"""Jobs with ingress routes, for tests of the servers."""

from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.rpc.methods import proxies, service_registrations
from tests.support.server.server_world import SECOND, job


def service_job(name, service, *, group=None, **fields):
    """A job with one service, named like the job unless `service` has a name."""
    parts = {
        "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
        "Services": [{"Name": name, "PortLabel": "http", "Provider": "nomad", **service}],
    }
    return job(name, group=parts | (group or {}), **fields)


def routed_job(name="web", namespace="default", **block):
    return service_job(name, {"Ingress": block}, Namespace=namespace)


def tagged_job(name, *tags, namespace="default"):
    return service_job(name, {"Tags": list(tags)}, Namespace=namespace)


async def table(world, node, mark="", *, supports_middleware=True, supports_backend_ca=True):
    options = QueryOptions(min_index=int(bool(mark)), wait_ns=60 * SECOND)
    request = calls.ProxyTableRequest(
        node_id=node.id,
        secret_id=node.node.secret_id,
        mark=mark,
        options=options,
        supports_middleware=supports_middleware,
        supports_backend_ca=supports_backend_ca,
    )
    return await world.call(proxies.TABLE, request)


async def register_instances(world, node, service="web", address="10.0.0.1"):
    await world.settled()
    await node.obey()
    registrations = {
        alloc.id: [
            ServiceRegistration(
                id=alloc.id, service_name=service or alloc.job_id, address=address, port=80
            )
        ]
        for alloc in node.wanted()
    }
    report = calls.ServiceReport(
        node_id=node.id, secret_id=node.node.secret_id, services=registrations
    )
    await world.call(service_registrations.REPORT, report)
