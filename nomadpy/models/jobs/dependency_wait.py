"""What a job waits for before it is placed; an extension of Nomad's evaluations and plans."""

from collections.abc import Sequence

from nomadpy.models.base import Wire

SHOWN = 5


class Wait(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """Something that a job is waiting for.

    - group: the waiting group, or "" for the whole job.
    - job, namespace, on_group: the dependency.
    - condition: complete, healthy, running, or place for a slot in the parent's queue.
    - text: completes the phrase "waits for".
    """

    group: str = ""
    job: str = ""
    namespace: str = ""
    on_group: str = ""
    condition: str = ""
    text: str = ""


def sentence(waits: Sequence[Wait]) -> str:
    """Describe what a job waits for in one sentence without a period, or return ""."""
    if not waits:
        return ""
    parts = [
        f'{wait.text} (group "{wait.group}")' if wait.group else wait.text for wait in waits[:SHOWN]
    ]
    omitted = len(waits) - len(parts)
    return "waits for " + ", ".join(parts) + (f", and {omitted} more" if omitted else "")
