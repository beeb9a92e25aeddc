"""Report HAProxy's failures as those of a dependency, and kill it if it hangs. controller.py starts it again."""

import asyncio

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.dependencies.hung_processes import kill_processes_in
from nomadpy.agent.ingress.haproxy import CONFIG, SOCKETS, Haproxy
from nomadpy.agent.ingress.runtime_api import HaproxyError
from nomadpy.models.nodes.dependencies import ROUTES


def haproxy_dependency(haproxy: Haproxy) -> Dependency:
    """Describe the HAProxy that serves a node's routes."""

    async def probe() -> Reading:
        if not haproxy.is_configured:
            return Reading(exits=haproxy.exits)
        try:
            problem = "" if await haproxy.api.worker() else "HAProxy is not running"
        except HaproxyError:
            return Reading(problem="HAProxy is not responding", is_hung=True, exits=haproxy.exits)
        return Reading(problem=problem, exits=haproxy.exits)

    async def kill() -> None:
        await asyncio.to_thread(kill_processes_in, haproxy.directory / SOCKETS, CONFIG)

    return Dependency(
        name="haproxy",
        title="HAProxy",
        # Its output can name a team's sites, so it is only logged.
        fix="The agent restarts it. See `journalctl -u nomadpy -g HAProxy` on the host, and check for an update to HAProxy.",
        probe=probe,
        kill=kill,
        is_ours=True,
        scopes=(ROUTES,),
    )
