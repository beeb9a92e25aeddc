"""Read counters of a registry as a scraper does."""

from nomadpy.runtime.metrics import Registry


def total(metrics: Registry, name: str, label: str = "") -> float:
    """The sum of the series `nomad_nomad_NAME` whose labels contain `label`."""
    return sum(
        float(line.split()[-1])
        for line in metrics.prometheus_text().splitlines()
        if line.startswith(f"nomad_nomad_{name}") and label in line
    )
