"""Import Kubernetes manifests. Each workload becomes a job with the same name and namespace."""

import re

from nomadpy.importers.blocked_routes import refuse_blocked
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.kubernetes.api_access import account_for_api_access
from nomadpy.importers.kubernetes.bookkeeping import (
    account_for_metadata,
    account_for_pod,
    account_for_service_accounts,
)
from nomadpy.importers.kubernetes.claims import read_claim
from nomadpy.importers.kubernetes.helm_hooks import due_workloads, order_hooks
from nomadpy.importers.kubernetes.http_routes import add_http_route
from nomadpy.importers.kubernetes.identity import add_identity
from nomadpy.importers.kubernetes.ingress import add_ingress
from nomadpy.importers.kubernetes.neighbors import add_neighbors
from nomadpy.importers.kubernetes.network import join_network
from nomadpy.importers.kubernetes.network_policies import add_network_policies
from nomadpy.importers.kubernetes.objects import Objects, helm_hooks, name_of, share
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
from nomadpy.importers.target import Destination

REASONS = {
    "annotations labels": "only pod labels are imported, as group metadata",
    "imagePullSecrets": "add an auth block to the task or the docker plugin",
    "volumeName": "the volume is an empty directory on one node; for CSI, import the PersistentVolume too",
    "hostPID hostIPC": "containers cannot use the host's processes or IPC; set pid_mode or ipc_mode in the task",
    "restartPolicy restartPolicyRules": "a container that keeps running restarts by its pod's policy",
    "sysctls": "kernel parameters keep their defaults",
    "runAsGroup": "it applies only together with runAsUser",
    "mountPropagation": "later mounts on the host or in the container are not propagated",
    "clusterIP clusterIPs loadBalancerIP": "services have names and ports but no dedicated IP addresses",
    "startingDeadlineSeconds": "a missed launch runs once",
}
HARMLESS = {
    "storageClassName": "the volume is a directory on one node; for CSI, import the StorageClass too",
    "metadata.finalizers metadata.ownerReferences": "only Kubernetes' own controllers use it",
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
    if not documents:
        return []
    # The name must not depend on which hooks run.
    name = inputs.name = inputs.stack_name(slug(name_of(documents[0])))
    namespaces = tuple(sorted(set(map(objects.namespace, documents))))
    routed = inputs.joins_network(name, namespaces)
    destinations = {namespace: inputs.destination(name, namespace) for namespace in namespaces}
    job_ids = _job_ids(objects, documents)
    is_upgrade = any(
        job_ids[document] in destinations[objects.namespace(document)].started
        for document in documents
        if not helm_hooks(document["metadata"])
    )
    action = "upgrade" if is_upgrade else "install"
    workloads = [
        _workload(
            objects,
            document,
            job_ids[document],
            destinations[objects.namespace(document)],
            routed=routed,
        )
        for document in due_workloads(documents, action)
    ]
    order_hooks(workloads, action)
    for kind, add in _REFERRING.items():
        for manifest in objects.of_kind(kind):
            add(
                manifest,
                [pair for pair in workloads if pair[1].namespace == objects.namespace(manifest)],
            )
    add_neighbors(workloads)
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
            manifest.omit("no pod in the imported files belongs to it")
    account_for_service_accounts(objects)
    for document in objects.used():
        account_for_metadata(document["metadata"])
    objects.report_unused()
    return [workload for workload, _ in workloads]


def _job_ids(objects: Objects, documents: list[Field]) -> dict[Field, str]:
    """Workloads of different kinds can share a name. A StatefulSet keeps it, because its volumes are named after it."""
    kinds = ["StatefulSet", *_KINDS]
    holders: dict[tuple[str, str], Field] = {}
    job_ids = {}
    for document in sorted(documents, key=lambda document: kinds.index(document["kind"].text())):
        name = name_of(document)
        if holders.setdefault((objects.namespace(document), name), document) is document:
            job_ids[document] = slug(name)
        else:
            job_ids[document] = slug(name, document["kind"].text())
            document.differs(
                f'its job is "{job_ids[document]}", because another workload has its name'
            )
    return job_ids


def _add_routes(objects: Objects, workloads: Targets) -> None:
    manifests = objects.of_kind("Ingress", "HTTPRoute")
    for namespace in dict.fromkeys(map(objects.namespace, manifests)):
        targets = [pair for pair in workloads if pair[1].namespace == namespace]
        blocked = []
        for manifest in manifests:
            if objects.namespace(manifest) != namespace:
                continue
            if manifest["kind"].text() == "Ingress":
                blocked += add_ingress(manifest, targets)
            else:
                blocked += add_http_route(objects, manifest, targets)
        refuse_blocked(blocked, [end for _, pod in targets for end in pod.group.endpoints])


def _workload(
    objects: Objects, document: Field, name: str, destination: Destination, *, routed: bool
) -> tuple[Workload, Pod]:
    kind, spec = document["kind"].text(), document["spec"]
    owner = spec["jobTemplate"]["spec"] if kind == "CronJob" else spec
    template = document if kind == "Pod" else owner["template"]
    # The selector only repeats the template's labels.
    owner.ignore("selector")
    labels = template["metadata"]["labels"].mapping()
    group = Group(name, meta=dict(labels))
    pod = Pod(
        objects, objects.namespace(document), template["spec"], group, labels, template["metadata"]
    )
    pod.in_cluster_network = routed
    pod.destination = destination
    workload = Workload(name, document, [group], namespace=pod.namespace)
    pod.spec.accept(restartPolicy="Always")
    is_indexed = owner["completionMode"].choice({"Indexed": True, "NonIndexed": False}, False)
    add_identity(pod, document, is_indexed=is_indexed)
    _KINDS[kind](spec, workload, pod)
    read_pod(pod)
    account_for_pod(pod, spec, owner)
    account_for_api_access(pod)
    if is_indexed:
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
    pod.group.hostname = pod.hostname
    _rolling(spec, pod.group)
    pod.instance_metadata = {
        "statefulset.kubernetes.io/pod-name": pod.name,
        "apps.kubernetes.io/pod-index": reference("NOMAD_ALLOC_INDEX"),
    }
    spec["ordinals"].accept(start="0")
    if spec["podManagementPolicy"].text() != "Parallel" and pod.group.count > 1:
        if workload.id in pod.destination.started:
            spec["replicas"].differs("added instances start in parallel, not in order")
        else:
            spec["replicas"].blocks(
                "the instances start in parallel, so each may take itself for the first; "
                "import one replica before the rest, or set podManagementPolicy to Parallel"
            )
    pod.subdomain = spec["serviceName"].text()
    spec["persistentVolumeClaimRetentionPolicy"].accept(whenDeleted="Retain", whenScaled="Retain")
    for claim in spec["volumeClaimTemplates"]:
        account_for_metadata(claim["metadata"])
        name = pod.claims[name_of(claim)] = slug(name_of(claim), workload.id)
        if csi := read_claim(pod.objects, claim):
            pod.group.csi[name] = csi
        _check_instance_claims(pod, claim, name)


def _check_instance_claims(pod: Pod, template: Field, name: str) -> None:
    """Kubernetes gives instance N the claim NAME-N, which may exist already or be mounted by another pod."""
    claims = pod.objects.peek("PersistentVolumeClaim")
    declared = (slug(name_of(c)) for c in claims if pod.objects.namespace(c) == pod.namespace)
    for other in sorted({*declared, *pod.destination.volumes}):
        if match := re.fullmatch(rf"{re.escape(name)}-([0-9]+)", other):
            template.blocks(
                f'instance {match[1]} gets the volume "{name}[{match[1]}]", which does not have the data of the claim '
                f'"{other}"; copy the data, and rename or delete that claim'
            )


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
        spec["completions"].blocks(
            "all completions run at once; if they can, raise parallelism to match"
        )
    if spec["suspend"].flag():
        spec["suspend"].differs("the job has a count of 0")
        group.count = 0
    pod.instance_metadata |= {
        "batch.kubernetes.io/job-completion-index": reference("NOMAD_ALLOC_INDEX")
    }
    _set_deadline(group, spec, pod.spec)
    attempts = spec["backoffLimit"].integer(6)
    in_place = pod.spec["restartPolicy"].choice({"OnFailure": True, "Never": False}, False)
    group.restart = Restart(attempts if in_place else 0, 10)
    group.reschedules = 0 if in_place else attempts


def _set_deadline(group: Group, *specs: Field) -> None:
    deadlines = [spec["activeDeadlineSeconds"] for spec in specs]
    group.longest_s = min(filter(None, (field.integer() for field in deadlines)), default=0)


def _cron_job(spec: Field, workload: Workload, pod: Pod) -> None:
    _job(spec["jobTemplate"]["spec"], workload, pod)
    policy = spec["concurrencyPolicy"]
    overlap = policy.choice({"Allow": True, "Forbid": False, "Replace": False}, True)
    if policy.text().lower() == "replace":
        policy.blocks("the running launch continues, and the new launch is skipped; use Forbid")
    schedule, zone = spec["schedule"].required(), spec["timeZone"].text()
    if schedule.startswith(("CRON_TZ=", "TZ=")):
        zone, _, schedule = schedule.partition("=")[2].partition(" ")
    workload.schedule = Schedule(schedule, zone, overlap, enabled=not spec["suspend"].flag())


def _pod(spec: Field, workload: Workload, pod: Pod) -> None:
    policies = {"Always": None, "OnFailure": Restart(), "Never": Restart(0)}
    if restart := spec["restartPolicy"].choice(policies, None):
        workload.type, pod.group.restart = "batch", restart
        _set_deadline(pod.group, spec)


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
