"""The fields that each driver accepts in a task's Config, for checks of job files."""

from __future__ import annotations

from typing import Any

from nomadpy.agent.task_checks import config_problems, schema_of
from nomadpy.jobspec.findings.blocks import blocks_of

__all__ = ["config_faults", "schema_of"]


def config_faults(job: dict[str, Any]) -> list[str]:
    """Why tasks of a job (in wire case) could not start, by their Config alone.

    A Config that a node completes (`${...}`) gets warnings instead.
    """
    return [
        block.finding(problem)
        for block in blocks_of(job)
        if (config := block.fields.get("Config")) and "${" not in str(config)
        for problem in config_problems(block.text("Driver"), config)
    ]
