"""Import Kubernetes manifests. Each workload becomes a job with the same name and namespace."""

from __future__ import annotations

from nomadpy.importers.blocked_routes import refuse_blocked
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.kubernetes.bookkeeping import (
    account_for_metadata,
    account_for_pod,
    account_for_service_accounts,
)
from nomadpy.importers.kubernetes.claims import read_claim
from nomadpy.importers.kubernetes.ingress import add_ingress
from nomadpy.importers.kubernetes.network import join_network
from nomadpy.importers.kubernetes.network_policies import add_network_policies
from nomadpy.importers.kubernetes.objects import Objects, name_of, share
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.pods import read_pod
from nomadpy.importers.kubernetes.services import (
    Targets,
    add_autoscaler,
    add_budget,
    add_service,
    add_service_links,
    publish_ports,
)
from nomadpy.importers.model import Group, Restart, Schedule, Update, Workload, reference, slug
from nomadpy.importers.source import Field

REASONS = {
    "annotations labels": "only pod labels are imported, as group metadata",
    "serviceAccountName serviceAccount": "tasks use workload identities, and there is no Kubernetes API",
    "imagePullSecrets": "add an auth block to the task or the docker plugin",
    "storageClassName volumeName": "the volume is a directory on one node; for CSI, import the StorageClass or PersistentVolume too",
    "lifecycle preStop postStart": "the only supported hook is a preStop sleep; use a poststart or poststop task",
    "podAffinity": "put tasks that must run together in the same group",
    "priorityClassName": "set priority in the job",
    "clusterIP clusterIPs loadBalancerIP": "services have names and ports but no dedicated IP addresses",
    "startingDeadlineSeconds": "a missed launch runs once",
    "whenUnsatisfiable maxSkew": "spreading is a preference, not a requirement",
}
_REFERRING = {
    "Service": add_service,
    "HorizontalPodAutoscaler": add_autoscaler,
    "PodDisruptionBudget": add_budget,
}


def read(inputs: Inputs) -> list[Workload]:
    """Objects can appear in any order and in any file."""
    objects = Objects(inputs)
    documents = objects.of_kind(*_KINDS)
    routed = bool(documents) and inputs.joins_network(
        inputs.stack_name(name_of(documents[0])),
        tuple(sorted(set(map(objects.namespace, documents)))),
    )
    workloads = [_workload(objects, document, routed=routed) for document in documents]
    for kind, add in _REFERRING.items():
        for manifest in objects.of_kind(kind):
            add(
                manifest,
                [pair for pair in workloads if pair[1].namespace == objects.namespace(manifest)],
            )
    _add_routes(objects, workloads)
    publish_ports(workloads)
    add_service_links(workloads)
    add_network_policies(objects, workloads, has_network=routed or inputs.cluster.network)
    if routed:
        join_network(workloads)
    for _, pod in workloads:
        pod.group.close_unpublished_ports()
    for manifest in objects.of_kind("Namespace"):
        if all(pod.namespace != name_of(manifest) for _, pod in workloads):
            manifest.skip("no pod in the imported files belongs to it")
    account_for_service_accounts(objects)
    for document in objects.used():
        account_for_metadata(document["metadata"])
    objects.report_unused()
    return [workload for workload, _ in workloads]


def _add_routes(objects: Objects, workloads: Targets) -> None:
    manifests = objects.of_kind("Ingress")
    for namespace in dict.fromkeys(map(objects.namespace, manifests)):
        targets = [pair for pair in workloads if pair[1].namespace == namespace]
        blocked = [
            route
            for manifest in manifests
            if objects.namespace(manifest) == namespace
            for route in add_ingress(manifest, targets)
        ]
        refuse_blocked(blocked, [end for _, pod in targets for end in pod.group.endpoints])


def _workload(objects: Objects, document: Field, *, routed: bool) -> tuple[Workload, Pod]:
    kind, name, spec = document["kind"].text(), slug(name_of(document)), document["spec"]
    owner = spec["jobTemplate"]["spec"] if kind == "CronJob" else spec
    template = document if kind == "Pod" else owner["template"]
    # The selector only repeats the template's labels.
    owner.ignore("selector")
    labels = template["metadata"]["labels"].mapping()
    group = Group(name, meta=document["metadata"]["labels"].mapping() | labels)
    pod = Pod(
        objects, objects.namespace(document), template["spec"], group, labels, template["metadata"]
    )
    pod.in_cluster_network = routed
    workload = Workload(name, document, [group], namespace=pod.namespace)
    pod.spec.accept(restartPolicy="Always")
    _KINDS[kind](spec, workload, pod)
    read_pod(pod)
    account_for_pod(pod, spec, owner)
    if owner["completionMode"].choice({"Indexed": True, "NonIndexed": False}, False):
        for container in group.containers:
            container.env["JOB_COMPLETION_INDEX"] = reference("NOMAD_ALLOC_INDEX")
    return workload, pod


def _deployment(spec: Field, _: Workload, pod: Pod) -> None:
    count = pod.group.count = spec["replicas"].integer(1)
    parallel, extra = count, 0
    if spec["strategy"]["type"].choice({"RollingUpdate": True, "Recreate": False}, True):
        rolling = spec["strategy"]["rollingUpdate"]
        parallel = share(rolling["maxUnavailable"], count, "25%", up=False)
        extra = share(rolling["maxSurge"], count, "25%", up=True)
        if not parallel and extra < count:
            rolling.differs(
                "once the surge instances are healthy, the rest are replaced one at a time"
            )
    pod.group.update = Update(
        parallel,
        extra,
        spec["minReadySeconds"].integer(),
        spec["progressDeadlineSeconds"].integer(),
    )


def _stateful_set(spec: Field, workload: Workload, pod: Pod) -> None:
    pod.group.count = spec["replicas"].integer(1)
    pod.group.hostname = f"{workload.id}-{reference('NOMAD_ALLOC_INDEX')}"
    _rolling(spec, pod.group)
    if spec["podManagementPolicy"].text() != "Parallel" and pod.group.count > 1:
        spec["replicas"].differs("the instances start in parallel, not in order")
    pod.subdomain = spec["serviceName"].text()
    spec["persistentVolumeClaimRetentionPolicy"].accept(whenDeleted="Retain", whenScaled="Retain")
    for claim in spec["volumeClaimTemplates"]:
        account_for_metadata(claim["metadata"])
        name = pod.claims[name_of(claim)] = slug(name_of(claim), workload.id)
        if csi := read_claim(pod.objects, claim):
            pod.group.csi[name] = csi


def _daemon_set(spec: Field, workload: Workload, pod: Pod) -> None:
    workload.type = "system"
    _rolling(spec, pod.group)


def _rolling(spec: Field, group: Group) -> None:
    spec["updateStrategy"].accept(type="RollingUpdate")
    rolling = spec["updateStrategy"]["rollingUpdate"]
    rolling.accept(partition="0", maxSurge="0")
    max_unavailable = rolling["maxUnavailable"]
    parallel = 1 if str(max_unavailable.value).endswith("%") else max_unavailable.integer(1)
    group.update = Update(parallel, healthy_s=spec["minReadySeconds"].integer())


def _job(spec: Field, workload: Workload, pod: Pod) -> None:
    workload.type, group = "batch", pod.group
    parallel = spec["parallelism"].integer(1)
    group.count = spec["completions"].integer(parallel)
    if parallel < group.count:
        spec["completions"].differs("all completions run in parallel, capacity permitting")
    if spec["suspend"].flag():
        spec["suspend"].differs("the job has a count of 0")
        group.count = 0
    group.longest_s = spec["activeDeadlineSeconds"].integer()
    spec["activeDeadlineSeconds"].differs(
        "an allocation that is stopped at the deadline counts as complete"
    )
    attempts = spec["backoffLimit"].integer(6)
    in_place = pod.spec["restartPolicy"].choice({"OnFailure": True, "Never": False}, False)
    group.restart = Restart(attempts if in_place else 0, 10)
    group.reschedules = 0 if in_place else attempts


def _cron_job(spec: Field, workload: Workload, pod: Pod) -> None:
    _job(spec["jobTemplate"]["spec"], workload, pod)
    policy = spec["concurrencyPolicy"]
    overlap = policy.choice({"Allow": True, "Forbid": False, "Replace": False}, True)
    if policy.text().lower() == "replace":
        policy.differs("the running launch continues, and the new launch is skipped")
    schedule, zone = spec["schedule"].required(), spec["timeZone"].text()
    if schedule.startswith(("CRON_TZ=", "TZ=")):
        zone, _, schedule = schedule.partition("=")[2].partition(" ")
    workload.schedule = Schedule(schedule, zone, overlap, enabled=not spec["suspend"].flag())


def _pod(spec: Field, workload: Workload, pod: Pod) -> None:
    policies = {"Always": None, "OnFailure": Restart(), "Never": Restart(0)}
    if restart := spec["restartPolicy"].choice(policies, None):
        workload.type, pod.group.restart = "batch", restart


_KINDS = {
    "Deployment": _deployment,
    "ReplicaSet": _deployment,
    "ReplicationController": _deployment,
    "StatefulSet": _stateful_set,
    "DaemonSet": _daemon_set,
    "Job": _job,
    "CronJob": _cron_job,
    "Pod": _pod,
}
