"""Deployment.*: deployments."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import in_listed_namespaces, of_deployment, on_deployment
from nomadpy.rpc.method import read, write

LIST = read("Deployment.List", "namespace:read-job", authorize=in_listed_namespaces)
GET = read("Deployment.Get", "namespace:read-job", authorize=of_deployment)
ALLOCATIONS = read("Deployment.Allocations", "namespace:read-job", authorize=of_deployment)

FAIL = write(
    "Deployment.Fail",
    calls.Write,
    "namespace:submit-job",
    "namespace:fail-deployment",
    authorize=of_deployment,
)
PAUSE = write(
    "Deployment.Pause",
    calls.Write,
    "namespace:submit-job",
    "namespace:pause-deployment",
    authorize=of_deployment,
)
PROMOTE = write(
    "Deployment.Promote",
    calls.DeploymentPromoteWrite,
    "namespace:submit-job",
    "namespace:promote-deployment",
    authorize=on_deployment,
)
SET_ALLOC_HEALTH = write(
    "Deployment.SetAllocHealth",
    calls.DeploymentHealthWrite,
    "namespace:submit-job",
    "namespace:set-alloc-health-deployment",
    authorize=on_deployment,
)
UNBLOCK = write(
    "Deployment.Unblock",
    calls.Write,
    "namespace:submit-job",
    "namespace:unblock-deployment",
    authorize=of_deployment,
)
