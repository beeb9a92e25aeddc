"""Generate, parse and shrink sequences of operations on one job.

A sequence reads `service migrate count=2: update& move drain=1 crash=0`. The job is submitted before the first step.
After a step that ends in `&`, the tasks that it signaled keep running during the next step.
With the option `depends`, the job depends on another one, which `block` purges and `unblock` runs to completion.
"""

from collections.abc import Iterator

import msgspec

from nomadpy.runtime.entropy import SeededEntropy

SEEDS_PER_CLUSTER = 25
"""Consecutive seeds have the same cluster steps, so that their jobs can share a cluster."""
CLUSTER_ACTIONS = ("join", "drain", "undrain", "power-off", "power-on", "restart-agent", "gc")
_ANY_JOB = ("update", "update", "move", "tweak", "scale", "stop", "run", "purge", "revert")
_ANY_TASK = ("crash", "crash", "restart", "reschedule")
_BATCH = (*_ANY_JOB, *_ANY_TASK, "evaluate", "finish", "finish", "finish-all", "finish-all")
_PARENT = (*_ANY_TASK, "launch", "launch", "launch", "update", "finish", "finish-all", "finish-all")
_ACTIONS = {
    "service": (*_ANY_JOB, *_ANY_TASK, "evaluate", "update", "scale", "break"),
    "system": (*_ANY_JOB, *_ANY_TASK, "evaluate"),
    "batch": _BATCH,
    "sysbatch": _BATCH,
}
_CANARY = ("update", "update", "promote", "promote", "promote", "fail")
_DEPENDENCY = ("block", "unblock")
_CAN_OVERLAP = ("update", "move", "scale", "stop", "revert", "reschedule", "purge")
_NUMBERED = ("scale", "crash", "restart", "reschedule", "finish")
_OPTIONS = (
    *("count=2", "count=3", "sticky", "migrate", "restarts"),
    *("canary", "auto-revert", "periodic", "parameterized", "depends"),
)


class Step(msgspec.Struct, frozen=True):
    """number: a node, a count, or a position among the running tasks."""

    action: str
    number: int | None = None
    overlaps: bool = False

    def __str__(self) -> str:
        number = "" if self.number is None else f"={self.number}"
        return f"{self.action}{number}{'&' if self.overlaps else ''}"


class Sequence(msgspec.Struct, frozen=True):
    """A job, and what happens to it."""

    job_type: str
    options: tuple[str, ...]
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return f"{' '.join((self.job_type, *self.options))}: {' '.join(map(str, self.steps))}"

    @property
    def cluster_steps(self) -> tuple[Step, ...]:
        """The steps that affect every job."""
        return tuple(step for step in self.steps if step.action in CLUSTER_ACTIONS)

    @property
    def played_steps(self) -> tuple[Step, ...]:
        """The steps, between the job's submission and a pause in which signaled tasks exit."""
        return (Step("run"), *self.steps, Step("wait"))

    @property
    def is_per_node(self) -> bool:
        """Whether the job has one instance on each node."""
        return self.job_type in ("system", "sysbatch")

    @property
    def keeps_disk(self) -> bool:
        """Whether replacements inherit the ephemeral disk."""
        return "sticky" in self.options or "migrate" in self.options


def parse(text: str) -> Sequence:
    """Parse a sequence's text form. Raises ValueError."""
    head, _, tail = text.partition(":")
    job_type, *options = head.split() or [""]
    if job_type not in _ACTIONS or not set(options) <= set(_OPTIONS):
        raise ValueError(f'"{head}" must be a job type, followed by any of: {" ".join(_OPTIONS)}')
    actions = {*_ACTIONS[job_type], *_PARENT, *_CANARY, *_DEPENDENCY, *CLUSTER_ACTIONS}
    steps = []
    for word in tail.split():
        action, _, number = word.removesuffix("&").partition("=")
        if action not in actions:
            raise ValueError(f'unknown step "{word}"; use one of: {" ".join(sorted(actions))}')
        if action in CLUSTER_ACTIONS and action not in ("join", "gc") and number not in ("1", "2"):
            raise ValueError(f'"{word}" needs a node: {action}=1 or {action}=2')
        steps.append(Step(action, int(number) if number else None, word.endswith("&")))
    return Sequence(job_type, tuple(options), tuple(steps))


def generate(seed: int) -> Sequence:
    """Return a seed's sequence."""
    entropy = SeededEntropy(f"sequence-{seed}")
    job_type = entropy.choice(("service", "service", "service", *_ACTIONS))
    choices: list[tuple[str, ...]] = [("", "sticky", "migrate", "migrate"), ("", "", "restarts")]
    if job_type in ("service", "batch"):
        choices.append(("", "", "count=2", "count=3"))
    if job_type == "service":
        choices += [("", "", "canary"), ("", "auto-revert")]
    elif job_type != "system":
        choices.append(("", "", "", "periodic", "parameterized"))
    options = tuple(filter(None, [entropy.choice(choice) for choice in choices]))
    is_parent = "periodic" in options or "parameterized" in options
    actions = (
        _PARENT if is_parent else _ACTIONS[job_type] + (_CANARY if "canary" in options else ())
    )
    steps = [Step("launch")] if is_parent else []
    action = "run"
    for cluster_step in (*_cluster_steps((seed - 1) // SEEDS_PER_CLUSTER), None):
        for _ in range(entropy.choice((1, 2, 2))):
            action = entropy.choice(("run", "update") if action in ("stop", "purge") else actions)
            number = entropy.choice(range(2 if job_type.startswith("sys") else 4))
            overlaps = action in _CAN_OVERLAP and entropy.uniform(0, 1) < 0.4
            steps.append(Step(action, number if action in _NUMBERED else None, overlaps))
        if cluster_step:
            steps.append(cluster_step)
    return Sequence(job_type, options, tuple(steps))


def generate_with_dependency(seed: int) -> Sequence:
    """Return a seed's sequence for a job with `depends_on`, which Nomad does not have.

    Its cluster steps are those of `generate`. Between them, the job is changed, stopped or purged, and then submitted
    again, often while its dependency is not met.
    """
    entropy = SeededEntropy(f"dependent-sequence-{seed}")
    job_type = entropy.choice(("service", "service", "service", "batch", "system"))
    choices = [("",) if job_type == "system" else ("", "count=2"), ("", "sticky", "migrate")]
    options = tuple(filter(None, [entropy.choice(choice) for choice in choices]))
    steps: list[Step] = []
    for cluster_step in (*_cluster_steps((seed - 1) // SEEDS_PER_CLUSTER), None):
        steps.append(Step(entropy.choice(_DEPENDENCY)))
        for actions in (_ACTIONS[job_type], ("stop", "purge", "update"), ("update", "run")):
            action = entropy.choice(actions)
            number = entropy.choice(range(2)) if action in _NUMBERED else None
            overlaps = action in _CAN_OVERLAP and entropy.uniform(0, 1) < 0.6
            steps.append(Step(action, number, overlaps))
        if cluster_step:
            steps.append(cluster_step)
    return Sequence(job_type, (*options, "depends"), tuple(steps))


def _cluster_steps(cluster: int) -> list[Step]:
    entropy = SeededEntropy(f"cluster-{cluster}")
    node = entropy.choice((1, 1, 1, 2))
    leave, come_back = ("power-off", "power-on") if cluster % 3 == 2 else ("drain", "undrain")
    steps = [Step(leave, node), Step(come_back, node)]
    steps.insert(entropy.choice((0, 2)), Step("restart-agent", 1))
    for step in (Step("gc"), Step("join")):
        steps.insert(entropy.choice(range(len(steps) + 1)), step)
    return steps


def simplifications(sequence: Sequence) -> Iterator[Sequence]:
    """Yield the sequences that lack the cluster steps, the first job steps, one step, one option or one overlap."""
    steps, replace = sequence.steps, msgspec.structs.replace
    variants = [tuple(step for step in steps if step.action not in CLUSTER_ACTIONS)]
    for at, step in enumerate(steps):
        before, after = steps[:at], steps[at + 1 :]
        variants.append((*replace(sequence, steps=before).cluster_steps, step, *after))
        variants.append((*before, *after))
        variants.append((*before, replace(step, overlaps=False), *after))
    for variant in dict.fromkeys(variants):
        if variant != steps:
            yield replace(sequence, steps=variant)
    for option in sequence.options:
        yield replace(sequence, options=tuple(kept for kept in sequence.options if kept != option))
