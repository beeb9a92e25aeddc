"""The task Config fields that each driver accepts, used to validate job files."""

from typing import Any

from nomadpy.agent.task_checks import config_problems
from nomadpy.jobspec.findings.blocks import blocks_of


def config_errors(job: dict[str, Any]) -> list[str]:
    """Return the Config errors that would keep a job's tasks from starting. The job is in wire case.

    A Config with runtime interpolation (`${...}`) produces warnings instead.
    """
    return [
        block.finding(problem)
        for block in blocks_of(job)
        if (config := block.fields.get("Config")) and "${" not in str(config)
        for problem in config_problems(block.text("Driver"), config)
    ]
