"""Validate CSI volume specifications and `csi_plugin` blocks against the state. Pure."""

import re
from collections.abc import Iterable

import msgspec

from nomadpy.feature_state.csi import plugin_refs
from nomadpy.models.csi.plugin import plugin_blocks
from nomadpy.models.csi.volume import ACCESS_MODES, CSIVolume, StoredVolume
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import ATTACHMENT_MODES
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.extensions import AdmissionRule, Submission
from nomadpy.state.engine.snapshot import Snapshot

MAX_VOLUME_BYTES = 64 * 1024
MAX_PER_REQUEST = 16
MAX_CAPACITY = 2**63 - 1

_ID = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:@+\[\]-]{0,127}")


def check_volume(volume: CSIVolume, *, registering: bool) -> None:
    """Raise InvalidRequestError with everything that is wrong with a specification."""
    if len(msgspec.json.encode(volume)) > MAX_VOLUME_BYTES:
        raise InvalidRequestError(f"the volume is larger than {MAX_VOLUME_BYTES // 1024} KiB")
    problems = []
    if not _ID.fullmatch(volume.id):
        problems.append(
            f'invalid ID "{volume.id[:140]}": use 1 to 128 letters, digits and _.:@+[]- characters'
        )
    if not volume.plugin_id:
        problems.append("missing plugin_id")
    if registering and not volume.external_id:
        problems.append("missing external_id, the storage provider's ID for the volume")
    if not volume.requested_capabilities:
        problems.append("must include at least one capability block")
    for capability in volume.requested_capabilities or ():
        for name, value, valid in (
            ("access_mode", capability.access_mode, ACCESS_MODES),
            ("attachment_mode", capability.attachment_mode, ATTACHMENT_MODES),
        ):
            if value not in valid:
                problems.append(f'invalid {name} "{value}": use one of {", ".join(valid)}')
    low, high = volume.requested_capacity_min, volume.requested_capacity_max
    if not all(0 <= size <= MAX_CAPACITY for size in (low, high, volume.capacity)):
        problems.append("capacities must be between 0 and 2^63-1 bytes")
    elif high and low > high:
        problems.append(f"capacity_min ({low} bytes) exceeds capacity_max ({high} bytes)")
    if volume.snapshot_id and volume.clone_id:
        problems.append("only one of snapshot_id and clone_id is allowed")
    if problems:
        raise InvalidRequestError(f"volume validation failed: {'; '.join(problems)}")


def check_update(snapshot: Snapshot, before: StoredVolume, wanted: CSIVolume) -> None:
    """Raise InvalidRequestError for a change that the storage or its users cannot follow."""
    fixed = {
        "plugin_id": (before.plugin_id, wanted.plugin_id),
        "external_id": (before.external_id, wanted.external_id or before.external_id),
        "parameters": (before.parameters or {}, wanted.parameters or {}),
        "topology_request": (before.requested_topologies, wanted.requested_topologies),
    }
    for name, (old, new) in fixed.items():
        if old != new:
            raise InvalidRequestError(
                f'{name} of volume "{before.id}" cannot be changed: deregister the volume first'
            )
    if 0 < wanted.requested_capacity_max < before.capacity:
        raise InvalidRequestError(
            f"capacity_max ({wanted.requested_capacity_max} bytes) is less than the volume's "
            f"capacity ({before.capacity} bytes): volumes cannot shrink"
        )
    offered = {(c.access_mode, c.attachment_mode) for c in wanted.requested_capabilities or ()}
    for row in snapshot.csi_attachments(*before.key):
        for claim in row.claims:
            if (claim.access_mode, claim.attachment_mode) not in offered:
                raise InvalidRequestError(
                    f"capability {claim.access_mode} {claim.attachment_mode} cannot be removed "
                    f"while allocation {claim.alloc_id[:8]} uses it"
                )


def plugin_errors(snapshot: Snapshot, job: Job) -> list[str]:
    """Return an error for each plugin ID that belongs to another namespace, whose secrets the job could otherwise request."""
    errors = []
    for plugin_id in dict.fromkeys(block.id for _, block in plugin_blocks(job)):
        owners = {plugin.namespace for plugin in plugin_refs(snapshot) if plugin.id == plugin_id}
        owners.update(v.plugin_namespace for v in snapshot.csi_volumes_by_plugin(plugin_id))
        if owners - {job.namespace}:
            errors.append(
                f'CSI plugin ID "{plugin_id}" belongs to another namespace: use a different ID'
            )
    return errors


class PluginRule(AdmissionRule):
    """Rejects a job whose plugin blocks cannot work."""

    def errors(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        return plugin_errors(submission.snapshot, job)
