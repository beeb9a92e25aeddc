"""Account for the parts of a manifest that do not change how its pods run, so that the report shows real losses."""

from __future__ import annotations

import re

from nomadpy.importers.kubernetes.objects import Objects, name_of
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.source import Field

_DESCRIPTIVE = re.compile(
    r"((meta\.)?helm\.sh|(kubectl|deployment|app)\.kubernetes\.io|cluster-autoscaler\.kubernetes\.io)/.*"
    r"|kompose\..*|(kubernetes\.io/)?(description|change-cause)"
)
_CHECKSUM = re.compile(r"checksum|[-/]hash$|^rollme$", re.IGNORECASE)
_RETENTION = (
    "revisionHistoryLimit",
    "successfulJobsHistoryLimit",
    "failedJobsHistoryLimit",
    "ttlSecondsAfterFinished",
)


def account_for_metadata(metadata: Field) -> None:
    """Other annotations stay in the report, because a controller may act on them."""
    metadata.ignore("labels", "name", "namespace", "creationTimestamp")
    if not isinstance(metadata["annotations"].value, dict):
        return
    for name, annotation in metadata["annotations"].entries().items():
        if _DESCRIPTIVE.fullmatch(name):
            annotation.read = True
        elif name.startswith("prometheus.io/"):
            annotation.omit("only Prometheus reads it; use its Nomad service discovery instead")


def account_for_pod(pod: Pod, *controllers: Field) -> None:
    """controllers: the specs that enclose the pod's template."""
    for field in (spec[key] for spec in controllers for key in _RETENTION):
        field.approximate("retention is controlled by the servers' garbage collection settings")
    account_for_metadata(pod.metadata)
    _add_checksums(pod)
    if pod.spec["tolerations"].value:
        pod.spec["tolerations"].omit("nodes have no taints; use node pools to separate jobs")
    containers = (*pod.spec["containers"], *pod.spec["initContainers"])
    mounted = {mount["name"].text() for spec in containers for mount in spec["volumeMounts"]}
    for volume in pod.spec["volumes"]:
        if volume["name"].text() not in mounted:
            volume.omit("no container mounts it")
    name = str((pod.spec["serviceAccountName"] or pod.spec["serviceAccount"]).value or "default")
    if not _has_permissions(pod.objects, pod.namespace, name):
        pod.spec.ignore("serviceAccountName", "serviceAccount", "automountServiceAccountToken")


def account_for_service_accounts(objects: Objects) -> None:
    """An account without a role is only a name. Its annotations and pull secrets stay in the report."""
    for account in objects.peek("ServiceAccount"):
        if not _has_permissions(objects, objects.namespace(account), name_of(account)):
            objects.use(account)
            account.ignore("automountServiceAccountToken")


def _add_checksums(pod: Pod) -> None:
    """Charts put a digest of their configuration in the template, so that a change replaces the pods."""
    annotations = pod.metadata["annotations"].value
    for name, annotation in annotations.items() if isinstance(annotations, dict) else ():
        if not _CHECKSUM.search(name):
            continue
        if pod.in_cluster_network:
            pod.group.meta[name] = annotation.text()
        else:
            annotation.approximate(
                "tasks restart when their files or ConfigMaps change, but not when only this does"
            )


def _has_permissions(objects: Objects, namespace: str, name: str) -> bool:
    """An account that the files do not define may have any."""
    bindings = (*objects.peek("RoleBinding"), *objects.peek("ClusterRoleBinding"))
    if any(field.value == name for binding in bindings for field in binding["subjects"].walk()):
        return True
    accounts = objects.peek("ServiceAccount")
    defined = {(objects.namespace(account), name_of(account)) for account in accounts}
    return name != "default" and (namespace, name) not in defined
