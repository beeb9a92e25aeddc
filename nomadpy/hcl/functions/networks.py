"""IP network functions."""

import ipaddress
from decimal import Decimal

from nomadpy.hcl.functions.signature import (
    ArgumentError,
    Function,
    FunctionError,
    number,
    text,
    whole,
)
from nomadpy.hcl.values import ListOf

_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _network(prefix: str) -> _Network:
    try:
        if "/" not in prefix:
            raise ValueError
        return ipaddress.ip_network(prefix, strict=False)
    except ValueError as cause:
        raise FunctionError("the value is not a valid CIDR prefix, such as 10.0.0.0/8") from cause


def _host(prefix: str, number_: Decimal) -> str:
    network, requested = _network(prefix), whole(number_, "hostnum")
    size = network.num_addresses
    if not -size <= requested < size:
        raise FunctionError(
            f"prefix of {network.prefixlen} does not accommodate a host numbered {requested}"
        )
    return str(network.network_address + requested % size)


def _subnet(prefix: str, new_bits: Decimal, number_: Decimal) -> str:
    network, extra_bits, requested = (
        _network(prefix),
        whole(new_bits, "newbits"),
        whole(number_, "netnum"),
    )
    if extra_bits < 0 or network.prefixlen + extra_bits > network.max_prefixlen:
        raise FunctionError(
            f"insufficient address space to extend prefix of {network.prefixlen} by {extra_bits}"
        )
    if not 0 <= requested < 1 << extra_bits:
        raise FunctionError(
            f"prefix extension of {extra_bits} does not accommodate a subnet numbered {requested}"
        )
    length = network.prefixlen + extra_bits
    start = int(network.network_address) + (requested << (network.max_prefixlen - length))
    return str(type(network)((start, length)))


def _subnets(prefix: str, *new_bits: Decimal) -> ListOf:
    network = _network(prefix)
    at, end = int(network.network_address), int(network.broadcast_address) + 1
    out: list[str] = []
    for position, argument in enumerate(new_bits, 1):
        extra_bits = whole(argument, "newbits")
        length = network.prefixlen + extra_bits
        if extra_bits < 1 or length > network.max_prefixlen:
            raise _address_space_error(
                "must extend the prefix by at least one bit without exceeding the address length",
                position,
            )
        size = 1 << (network.max_prefixlen - length)
        at = -(-at // size) * size
        if at + size > end:
            after = out[-1] if out else prefix
            raise _address_space_error(
                f"not enough remaining address space for a subnet with a prefix of {length} bits after {after}",
                position,
            )
        out.append(str(type(network)((at, length))))
        at += size
    return ListOf(out)


def _address_space_error(reason: str, position: int) -> ArgumentError:
    return ArgumentError(f'Invalid value for "newbits" parameter: {reason}.', position)


FUNCTIONS = [
    Function("cidrhost", _host, (text("prefix"), number("hostnum"))),
    Function("cidrnetmask", lambda prefix: str(_network(prefix).netmask), (text("prefix"),)),
    Function("cidrsubnet", _subnet, (text("prefix"), number("newbits"), number("netnum"))),
    Function("cidrsubnets", _subnets, (text("prefix"),), number("newbits")),
]
