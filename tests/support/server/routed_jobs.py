"""Jobs with ingress routes, for tests of the servers."""

from tests.support.server.server_world import job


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
