"""Tell the operator which runs a restore did not start again."""

import json

from nomadpy.server.cluster.snapshots.kept_locks import MAX_LISTED
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.restored_work import held_runs


def warning(before: Snapshot, after: Snapshot) -> str:
    """Return the warning for a restore that turned `before` into `after`, or ""."""
    held = sorted(held_runs(after, before.index), key=lambda run: (run.create_index, run.id))
    if not held:
        return ""
    lines = [
        "These runs may have done their work after the snapshot was saved, so they were canceled. "
        "Start those that did not with `nomadpy runs retry ID`, or a plain job with `nomadpy job start`:"
    ]
    lines += [
        f"  {run.id} of job {json.dumps(run.job_id)} in namespace {run.namespace}"
        for run in held[:MAX_LISTED]
    ]
    if len(held) > MAX_LISTED:
        lines.append(
            f"  and {len(held) - MAX_LISTED} more; see `nomadpy runs list -state canceled JOB`"
        )
    return "\n".join(lines)
