"""Account for the parts of a manifest that do not change how its pods run, so that the report shows real losses."""

import re

from nomadpy.importers.kubernetes.objects import Objects
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.source import Field

_DESCRIPTIVE = re.compile(
    r"((meta\.)?helm\.sh|(kubectl|deployment|app)\.kubernetes\.io|cluster-autoscaler\.kubernetes\.io)/.*"
    r"|kompose\..*|(kubernetes\.io/)?(description|change-cause)"
    r"|service\.alpha\.kubernetes\.io/tolerate-unready-endpoints"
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
        elif "/" not in name and not (annotation.read or _CHECKSUM.search(name)):
            annotation.omit("an annotation without a prefix is private to its author")


def account_for_pod(pod: Pod, *controllers: Field) -> None:
    """controllers: the specs that enclose the pod's template."""
    for field in (spec[key] for spec in controllers for key in _RETENTION):
        field.approximate("retention is controlled by the servers' garbage collection settings")
    account_for_metadata(pod.metadata)
    _add_checksums(pod)
    mounted = {mount["name"].text() for mount in pod.mounts}
    for volume in pod.spec["volumes"]:
        if volume["name"].text() not in mounted:
            volume.omit("no container mounts it")


def account_for_service_accounts(objects: Objects) -> None:
    """An account's `secrets` only lists what its pods may mount. Its annotations and pull secrets stay in the report."""
    for account in objects.peek("ServiceAccount"):
        account.ignore("secrets")


def _add_checksums(pod: Pod) -> None:
    """Charts put a digest of their configuration in the template, so that a change replaces the pods."""
    annotations = pod.metadata["annotations"].value
    for name, annotation in annotations.items() if isinstance(annotations, dict) else ():
        if not _CHECKSUM.search(name):
            continue
        if pod.in_cluster_network:
            pod.group.meta[name] = annotation.text()
        annotation.read = True
