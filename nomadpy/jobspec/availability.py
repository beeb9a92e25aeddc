"""A group's availability block: how many allocations must stay up during drains and rebalancing. Pure.

scheduler/availability.py decides which allocations can move.
"""

from nomadpy.hcl.durations import go_quote
from nomadpy.models.jobs.job import Availability, TaskGroup


def least_up(group: TaskGroup) -> int:
    """Return how many allocations must stay up, or 0 without the block. Percentages of the count round up."""
    if group.availability is None:
        return 0
    text = group.availability.min_up
    if text.endswith("%"):
        return -(-group.count * int(text[:-1]) // 100)
    return int(text)


def availability_errors(availability: Availability, job_type: str) -> list[str]:
    """Return the block's validation errors."""
    problems = []
    if job_type != "service":
        problems.append(f"Job type {go_quote(job_type)} does not allow availability block")
    text = availability.min_up
    number = text.removesuffix("%")
    if not (number.isascii() and number.isdecimal() and 0 < len(number) <= 9) or (
        text.endswith("%") and int(number) > 100
    ):
        problems.append(
            f'availability: min_up {go_quote(text)} must be a number such as "3" or a percentage from "0%" to "100%"'
        )
    if availability.window < 0:
        problems.append("availability: window must not be negative")
    return problems


def availability_warnings(group: TaskGroup) -> list[str]:
    """Warn about settings that block every drain until its deadline."""
    if group.availability is None or not group.count or least_up(group) < group.count:
        return []
    return [
        f"availability.min_up ({group.availability.min_up}) prevents all "
        f"{group.count} allocations from migrating, so drains will wait "
        "until their deadline. Raise the count or lower min_up"
    ]
