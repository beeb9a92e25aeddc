"""The `sockaddr` template function, which evaluates a go-sockaddr pipeline over the host's addresses.

The input's value lists each address as its interface's name, its CIDR form and the interface's flags.
"""

import ipaddress
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from nomadpy.jobspec.template import limits
from nomadpy.jobspec.template.engine import ExecutionBudget, SandboxPolicy, Template
from nomadpy.jobspec.template.engine import TemplateError as EngineError
from nomadpy.jobspec.template.functions.lookups import Lookups
from nomadpy.jobspec.template.inputs import Input, TemplateError
from nomadpy.runtime.regexp import compile_pattern, pattern_error

MAX_PIPELINE = 4096

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _networks(text: str) -> list[Network]:
    return [ipaddress.ip_network(cidr, strict=False) for cidr in text.split()]


_NOT_FORWARDABLE = _networks(
    "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 "
    "::/128 ::1/128 ::ffff:0:0/96 2001:db8::/32 2001:10::/28 fe80::/10"
)
_RFCS = {
    "1918": _networks("10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"),
    "3927": _networks("169.254.0.0/16"),
    "4193": _networks("fc00::/7"),
    "6598": _networks("100.64.0.0/10"),
    "6890": _NOT_FORWARDABLE
    + _networks(
        "10.0.0.0/8 100.64.0.0/10 172.16.0.0/12 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 "
        "64:ff9b::/96 100::/64 2001::/16 2002::/16 fc00::/7"
    ),
}


class Address(NamedTuple):
    """One address of an interface. `flags` are the interface's, plus `default` if it has the default route."""

    name: str
    interface: ipaddress.IPv4Interface | ipaddress.IPv6Interface
    flags: Sequence[str]

    def is_in(self, networks: Iterable[Network]) -> bool:
        """Whether one of the networks contains this address's whole subnet."""
        subnet = self.interface.network
        return any(
            subnet.network_address in network and subnet.broadcast_address in network
            for network in networks
        )


Addresses = list[Address]

_FLAGS: dict[str, Callable[[Address], bool]] = {
    "up": lambda a: "up" in a.flags,
    "down": lambda a: "up" not in a.flags,
    "broadcast": lambda a: "broadcast" in a.flags,
    "loopback": lambda a: "loopback" in a.flags,
    "multicast": lambda a: "multicast" in a.flags,
    "point-to-point": lambda a: "pointopoint" in a.flags,
    "forwardable": lambda a: not a.is_in(_NOT_FORWARDABLE),
    "link-local unicast": lambda a: a.interface.ip.is_link_local,
    "global unicast": lambda a: not (a.interface.ip.is_loopback or a.interface.ip.is_link_local),
}
_ADDRESS_FLAGS = ("forwardable", "link-local unicast", "global unicast")
_ATTRIBUTES: dict[str, Callable[[Address], object]] = {
    "address": lambda a: a.interface.ip,
    "broadcast": lambda a: a.interface.network.broadcast_address,
    "host": lambda a: a.interface.ip,
    "mask_bits": lambda a: a.interface.network.prefixlen,
    "name": lambda a: a.name,
    "netmask": lambda a: a.interface.netmask,
    "network": lambda a: a.interface.network.network_address,
    "size": lambda a: a.interface.network.num_addresses,
    "string": lambda a: str(a.interface).removesuffix(f"/{a.interface.max_prefixlen}"),
    "type": lambda a: f"IPv{a.interface.version}",
}
_SORT_KEYS: dict[str, Callable[[Address], Any]] = {
    "address": lambda a: (a.interface.version, int(a.interface.ip)),
    "default": lambda a: "default" not in a.flags,
    "name": lambda a: a.name,
    "private": lambda a: not a.is_in(_RFCS["6890"]),
    "size": lambda a: a.interface.network.prefixlen,
    "type": lambda a: a.interface.version,
}


def sockaddr(lookups: Lookups, *words: str) -> str:
    """Evaluate a pipeline such as `GetPrivateInterfaces | attr "address"`."""
    pipeline = " ".join(words)
    if len(pipeline) > MAX_PIPELINE:
        raise TemplateError(f"the pipeline is longer than {MAX_PIPELINE} characters")
    rows = lookups.get(Input(kind="interfaces"))
    if rows is None:
        return ""
    known = _functions(
        [Address(name, ipaddress.ip_interface(cidr), flags) for name, cidr, flags in rows]
    )
    budget = ExecutionBudget(
        max_output_chars=limits.MAX_OUTPUT, max_function_calls=limits.MAX_CALLS
    )
    policy = SandboxPolicy(allow_functions=known, default_budget=budget)
    try:
        return Template(f"{{{{ {pipeline} }}}}", functions=known, sandbox=policy).render(None)
    except EngineError as error:
        reason = error.__cause__ if isinstance(error.__cause__, TemplateError) else error
        raise TemplateError(str(reason)) from None


def _functions(all_addresses: Addresses) -> dict[str, Callable[..., Any]]:
    forwardable = _include("flags", "forwardable", all_addresses)
    usable = _sort("default,type,size", _include("flags", "up", forwardable))
    by_size = _sort("type,size", forwardable)
    private, public = _include("rfc", "6890", usable), _exclude("rfc", "6890", usable)

    def interface_addresses(pattern: str) -> Addresses:
        return _sort("type,size", _include("name", pattern, all_addresses))

    def interface_ip(pattern: str) -> str:
        return _first_address(_include("flags", "forwardable", interface_addresses(pattern)))

    return {
        "GetAllInterfaces": lambda: all_addresses,
        "GetDefaultInterfaces": lambda: [
            address for address in all_addresses if "default" in address.flags
        ],
        "GetPrivateInterfaces": lambda: private,
        "GetPublicInterfaces": lambda: public,
        "GetPrivateIP": lambda: _first_address(private),
        "GetPublicIP": lambda: _first_address(public),
        "GetPrivateIPs": lambda: _join("address", " ", _include("rfc", "6890", by_size)),
        "GetPublicIPs": lambda: _join("address", " ", _exclude("rfc", "6890", by_size)),
        "GetInterfaceIP": interface_ip,
        "GetInterfaceIPs": lambda pattern: _join("address", " ", interface_addresses(pattern)),
        "include": _include,
        "exclude": _exclude,
        "sort": _sort,
        "unique": _unique,
        "limit": lambda count, addresses: addresses[: int(count)],
        "offset": lambda count, addresses: addresses[int(count) :],
        "attr": _attribute,
        "join": _join,
    }


def _selector(name: str, value: str) -> Callable[[Address], bool]:
    options = value.lower().split("|")
    match name.lower():
        case "address" | "name" as field:
            if error := pattern_error(value):
                raise TemplateError(error)
            pattern = compile_pattern(value)
            text = _ATTRIBUTES["string" if field == "address" else "name"]
            return lambda a: bool(pattern.search(str(text(a))))
        case "flag" | "flags":
            tests = {flag: _choose("flag", flag, _FLAGS) for flag in options}
            # go-sockaddr needs all of the interface's flags, or any one of the address's.
            interface_tests = [test for flag, test in tests.items() if flag not in _ADDRESS_FLAGS]
            address_tests = [test for flag, test in tests.items() if flag in _ADDRESS_FLAGS]
            return lambda a: (
                any(test(a) for test in address_tests)
                or (bool(interface_tests) and all(test(a) for test in interface_tests))
            )
        case "network":
            try:
                networks = _networks(" ".join(options))
            except ValueError:
                raise TemplateError(f"invalid network {value!r}") from None
            return lambda a: a.is_in(networks)
        case "rfc" | "rfcs":
            return lambda a: any(a.is_in(_choose("RFC", rfc, _RFCS)) for rfc in options)
        case "size":
            return lambda a: str(a.interface.network.prefixlen) in options
        case "type":
            return lambda a: "ip" in options or f"ipv{a.interface.version}" in options
    raise TemplateError(
        f"unsupported selector {name!r}; use address, flags, name, network, rfc, size or type"
    )


def _include(name: str, value: str, addresses: Addresses) -> Addresses:
    # Several networks are in order of preference.
    values = value.split("|") if name.lower() == "network" else [value]
    return [
        address for criterion in values for address in filter(_selector(name, criterion), addresses)
    ]


def _exclude(name: str, value: str, addresses: Addresses) -> Addresses:
    matches = _selector(name, value)
    return [address for address in addresses if not matches(address)]


def _sort(keys: str, addresses: Addresses) -> Addresses:
    for key in reversed([part.strip().lower() for part in keys.split(",")]):
        sort_key = _choose("sort key", key.lstrip("+-"), _SORT_KEYS)
        addresses = sorted(addresses, key=sort_key, reverse=key.startswith("-"))
    return addresses


def _unique(name: str, addresses: Addresses) -> Addresses:
    """Remove consecutive duplicates."""
    values = list(map(_choose("attribute", name, _ATTRIBUTES), addresses))
    return [
        address for at, address in enumerate(addresses) if at == 0 or values[at] != values[at - 1]
    ]


def _join(name: str, separator: str, addresses: Addresses) -> str:
    attribute = _choose("attribute", name.lower(), _ATTRIBUTES)
    return separator.join(str(attribute(address)) for address in addresses)


def _attribute(name: str, addresses: Addresses) -> str:
    return _join(name, "", addresses[:1])


def _first_address(addresses: Addresses) -> str:
    return _attribute("address", addresses)


def _choose(kind: str, name: str, known: dict[str, Any]) -> Any:
    if name not in known:
        raise TemplateError(f"unsupported {kind} {name!r}; use {', '.join(known)}")
    return known[name]
