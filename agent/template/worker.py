"""The template renderer process.

A template that loops forever or exhausts memory must not affect the agent or other tasks. This process therefore
has a memory limit, and the agent kills it on timeout.
"""

from nomadpy.agent.template.messages import Rendered, RenderRequest
from nomadpy.agent.template.rendering import render
from nomadpy.jobspec.template import limits
from nomadpy.subprocesses.serving import serve

TOO_MUCH_MEMORY = f"rendering exceeded the memory limit of {limits.MAX_MEMORY >> 20} MiB"

if __name__ == "__main__":
    serve(
        RenderRequest,
        render,
        max_memory=limits.MAX_MEMORY,
        no_memory=Rendered(error=TOO_MUCH_MEMORY),
    )
