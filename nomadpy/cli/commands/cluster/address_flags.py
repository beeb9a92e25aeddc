"""Validate the flags that name a host's addresses."""

from nomadpy.api_client.errors import UsageError
from nomadpy.config.addresses import is_any, is_ip, split_host_port
from nomadpy.runtime.errors import NomadError


def advertised_host(address: str) -> str:
    """Return the value of -advertise without brackets. Raises UsageError."""
    try:
        host, port = split_host_port(address)
    except NomadError as error:
        raise UsageError(f"Invalid -advertise: {error.message}") from error
    if port:
        raise UsageError(
            f"-advertise {address} must not include a port, because it applies to both HTTP and RPC. "
            "To advertise other ports, use an advertise block in the configuration."
        )
    if is_any(host):
        raise UsageError(f"-advertise {address} is not an address that other hosts can connect to")
    return host


def public_address(address: str) -> str:
    """Return the value of -public-address. Raises UsageError."""
    if address and (not is_ip(address) or is_any(address) or "%" in address):
        raise UsageError(f'-public-address must be an IP address, not "{address}"')
    return address
