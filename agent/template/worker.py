"""The process that renders templates.

A template that computes for ever or takes all memory must harm neither the agent nor other tasks. So this process has a
limit of memory, and the agent ends it when it takes too long.
"""

from __future__ import annotations

from nomadpy.agent.template.messages import Rendered, RenderRequest
from nomadpy.agent.template.rendering import render
from nomadpy.jobspec.template import limits
from nomadpy.workers.serving import serve

TOO_MUCH_MEMORY = f"rendering exceeded the memory limit of {limits.MAX_MEMORY >> 20} MiB"

if __name__ == "__main__":
    serve(
        RenderRequest,
        render,
        max_memory=limits.MAX_MEMORY,
        no_memory=Rendered(error=TOO_MUCH_MEMORY),
    )
