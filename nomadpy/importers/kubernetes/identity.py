"""The names and labels that Kubernetes' controllers give their pods."""

import hashlib
import json
import re

from nomadpy.importers.jobs.stack import TEMPLATE_HASH_KEY
from nomadpy.importers.kubernetes.objects import helm_hooks, name_of
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.model import reference, slug
from nomadpy.importers.source import Field

_MAX_HOSTNAME = 63
_RANDOM_LENGTH = 8
_INDEX_LENGTH = 4


def name_stem(document: Field) -> str:
    """Return a workload's name, as the start of a hostname."""
    name = name_of(document).rstrip("-")
    return name if re.fullmatch(r"[a-z0-9][a-z0-9.-]*", name) else slug(name)


def add_identity(pod: Pod, document: Field, *, is_indexed: bool) -> None:
    """Set a pod's name, hostname and controller labels, and make a change to its template replace it."""
    kind, stem = document["kind"].text(), name_stem(document)
    # A Pod's own labels and annotations can change while it runs.
    parts = [pod.spec] if kind == "Pod" else [pod.metadata, pod.spec]
    if helm_hooks(document["metadata"]):
        # Helm recreates a hook, so a new version of the chart runs it again.
        parts.append(document["metadata"]["labels"])
    text = json.dumps([_plain(part) for part in parts], sort_keys=True)
    digest = pod.group.meta[TEMPLATE_HASH_KEY] = hashlib.sha256(text.encode()).hexdigest()[:10]
    index, random = reference("NOMAD_ALLOC_INDEX"), reference("NOMAD_SHORT_ALLOC_ID")
    if kind == "Job":
        pod.labels |= {"job-name": stem, "batch.kubernetes.io/job-name": stem}
        pod.instance_metadata |= pod.labels
    if kind == "Deployment":
        pod.instance_metadata["pod-template-hash"] = digest
        stem = f"{stem}-{digest}"
    if kind == "Pod":
        pod.name, pod.hostname = name_of(document), stem[:_MAX_HOSTNAME].rstrip("-.")
    elif kind == "StatefulSet":
        pod.name = pod.hostname = f"{stem}-{index}"
    elif is_indexed:
        pod.hostname = f"{stem[: _MAX_HOSTNAME - _INDEX_LENGTH - 1]}-{index}"
        pod.name = f"{pod.hostname}-{random}"
    else:
        pod.name = pod.hostname = f"{stem[: _MAX_HOSTNAME - _RANDOM_LENGTH - 1]}-{random}"


def _plain(field: Field) -> object:
    """Return a field's value without its empty parts, which charts render in several ways."""
    if isinstance(field.value, dict):
        entries = {key: _plain(item) for key, item in field.value.items()}
        return {key: value for key, value in entries.items() if value is not None} or None
    if field.is_list:
        return [_plain(item) for item in field] or None
    return field.value
