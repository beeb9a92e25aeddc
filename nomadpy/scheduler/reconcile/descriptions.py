"""Status descriptions that the scheduler sets on allocations and deployments. Both users and programs read them."""

from nomadpy.models.allocations import handover

NOT_NEEDED = handover.NOT_NEEDED
MIGRATING = "alloc is being migrated"
UPDATING = handover.UPDATING
LOST = "alloc is lost since its node is down"
ABANDONED = "alloc is lost since its node cannot determine its state"
RESCHEDULED = "alloc was rescheduled because it failed"
UNKNOWN = "alloc is unknown since its node is disconnected"
RECONNECTED = "alloc not needed due to disconnected client reconnect"

DEPLOYMENT_RUNNING = "Deployment is running"
DEPLOYMENT_SUCCESSFUL = "Deployment completed successfully"
DEPLOYMENT_NEWER_JOB = "Cancelled due to newer version of job"
DEPLOYMENT_STOPPED = "Cancelled because job is stopped"
DEPLOYMENT_WAITS = "Deployment waits for other regions"
