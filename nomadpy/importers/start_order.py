"""Find tasks that a group's lifecycle stages delay longer than the source file requires."""

from graphlib import TopologicalSorter

from nomadpy.importers.model import Container


def held_back(containers: dict[str, Container], needs: dict[str, list[str]]) -> dict[str, set[str]]:
    """Map main and poststart tasks to the prestart tasks that they wait for but do not depend on.

    needs: each task's direct dependencies. Raises CycleError.
    """
    blocking = {
        name
        for name, container in containers.items()
        if container.stage == "prestart" and not container.sidecar
    }
    unneeded: dict[str, set[str]] = {}
    for name in TopologicalSorter(needs).static_order():
        unneeded[name] = blocking.intersection(
            *(unneeded[dependency] for dependency in needs[name])
        ) - {name}
    return {
        name: others
        for name, others in unneeded.items()
        if others and containers[name].stage in ("", "poststart")
    }


def late_start(others: set[str]) -> str:
    """Return the report message for a delayed task."""
    return f"it does not start until after the exit of {', '.join(sorted(others))}, which must not wait for it"
