"""Accept RPC on a custom Serf port, so that join addresses written for Nomad reach this server.

A server maps its own Serf port to its own RPC port when it joins another (`settings.rpc_address`). That is enough when
all servers use the same ports, so the default Serf port stays closed.
"""

from nomadpy.config.addresses import join_host_port, split_host_port
from nomadpy.config.blocks import Ports
from nomadpy.rpc.listener import Listener
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError

log = logs.get(__name__)


async def open_serf_port(listener: Listener, ports: Ports) -> None:
    """Add the port to a started listener. The server works without it, so a failure is only logged."""
    if ports.serf in (0, Ports().serf, ports.rpc, ports.http):
        return
    address = join_host_port(split_host_port(listener.address)[0], ports.serf)
    try:
        await listener.add_address(address)
    except ConfigError as error:
        log.warning(
            "cannot listen on ports.serf; use the RPC port to join this server",
            address=address,
            error=error.message,
        )
