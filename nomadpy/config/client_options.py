"""The schema of `client { options }`, which drives the agent's parsing, `config validate` and the settings reference."""

import ipaddress
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from nomadpy.config.byte_sizes import parse_size
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.runtime.errors import ConfigError

OPTIONS: dict[str, Option[Any]] = {}


class Option[T]:
    """One key. fallback: what an invalid value counts as, with a warning, because a release accepted any text there."""

    def __init__(
        self, name: str, parse: Callable[[str], T], default: str, about: str, fallback: str = ""
    ) -> None:
        self.name, self.default, self.about, self.fallback = name, default, about, fallback
        self.parse = parse
        OPTIONS[name] = self

    def read(self, options: Mapping[str, str]) -> T:
        """Return the configured or default value. Raises ValueError."""
        text = options.get(self.name, self.default)
        try:
            return self.parse(text)
        except ValueError as error:
            if self.fallback:
                return self.parse(self.fallback)
            raise ValueError(f'"{self.name}" is {text!r}: {error}') from error


def check_options(options: Mapping[str, str], origin: str = "") -> None:
    """Raise ConfigError for an invalid value. origin: the file and line, as a prefix."""
    try:
        for option in OPTIONS.values():
            option.read(options)
    except ValueError as error:
        raise ConfigError(f"{origin}client {{ options }}: {error}") from error


def option_warnings(options: Mapping[str, str]) -> Iterator[str]:
    """Describe each unknown key, and each invalid value that has a fallback."""
    for name, text in sorted(options.items()):
        if (option := OPTIONS.get(name)) is None:
            yield f'the client option "{name}" is unknown and has no effect. {did_you_mean(name, OPTIONS)}'.strip()
        elif option.fallback:
            try:
                option.parse(text)
            except ValueError as error:
                yield f'the client option "{name}" is {text!r}, which counts as "{option.fallback}": {error}'


def switch(text: str) -> bool:
    if text.lower() not in ("true", "false", "1", "0"):
        raise ValueError('it must be "true" or "false"')
    return text.lower() in ("true", "1")


def _matching(pattern: str, expected: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if not re.fullmatch(pattern, text, re.ASCII):
            raise ValueError(f"it must be {expected}")
        return text

    return parse


def _listed[T](parse: Callable[[str], T]) -> Callable[[str], tuple[T, ...]]:
    return lambda text: tuple(parse(part.strip()) for part in text.split(",") if part.strip())


def _number(text: str, low: int = 1, high: int = 65535, kind: str = "a port") -> int:
    if not (text.isascii() and text.isdigit() and low <= int(text) <= high):
        raise ValueError(f"it must be {kind} between {low} and {high}")
    return int(text)


def _port(name: str, default: str, about: str) -> Option[int]:
    return Option(name, lambda text: _number(text.strip() or default), default, about)


def _network(text: str) -> str:
    return str(ipaddress.ip_network(text, strict=False))


def _dns_server(text: str) -> tuple[str, int]:
    host, port = text, "53"
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") or port
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    try:
        return str(ipaddress.ip_address(host)), _number(port)
    except ValueError as error:
        raise ValueError(
            f"expected ADDRESS or ADDRESS:PORT, with a port between 1 and 65535, not {text!r}"
        ) from error


def _floating_ip(text: str) -> str:
    if text := text.strip():
        ip = ipaddress.IPv4Address(text.partition("/")[0])
        if "/" in text or ip.is_loopback or ip.is_multicast or ip.is_unspecified or ip.is_reserved:
            raise ValueError("it must be one unicast IPv4 address without a prefix length")
    return text


_names, _path = _listed(str), _matching("(/.*)?", "an absolute path")

# fmt: off
ARTIFACT_CACHE = Option("artifacts.cache_size", parse_size, "1GiB", "The size of the cache for downloads with a checksum")
ARTIFACTS_DENIED = Option("artifacts.deny", _listed(_network), "127.0.0.0/8,::1/128,169.254.0.0/16,fe80::/10,fd00:ec2::254/128",
                          "The networks that artifacts cannot be downloaded from")
ISOLATE_GIT = Option("artifacts.isolate_git", switch, "true", "Run git without the agent's credentials")
LOCAL_PATHS = Option("artifacts.local_paths", _listed(_path), "", "The host directories that jobs may copy from")
S3_HOSTS = Option("artifacts.s3_credential_hosts", _names, "", "The S3 hosts that may receive the agent's credentials")
DNS_ADDRESSES = Option("dns.addresses", _listed(_dns_server), "", "Additional listen addresses for DNS, with optional ports")
DNS_ENABLED = Option("dns.enabled", lambda text: switch(text.strip() or "true"), "true", "Serve DNS to tasks")
DNS_FORWARD = Option("dns.forward", lambda text: None if text.strip().lower() == "none" else _listed(_dns_server)(text), "",
                     "The upstream DNS servers to use instead of the host's, or `none`")
# The Docker plugin's own schema checks these two.
DOCKER_PRIVILEGED = Option("docker.privileged.enabled", str, "", "An older form of the Docker plugin's `allow_privileged`")
DOCKER_VOLUMES = Option("docker.volumes.enabled", str, "", "An older form of the Docker plugin's `volumes.enabled`")
DRIVERS_ALLOWED = Option("driver.allowlist", _names, "", "The only drivers to load")
DRIVERS_DENIED = Option("driver.denylist", _names, "", "The drivers not to load")
DRIVER_WHITELIST = Option("driver.whitelist", _names, "", "An older name of `driver.allowlist`")
DRIVER_BLACKLIST = Option("driver.blacklist", _names, "", "An older name of `driver.denylist`")
RAW_EXEC = Option("driver.raw_exec.enable", switch, "false", "An older form of the `raw_exec` plugin's `enabled`", "false")
ENV_DENIED = Option("env.denylist", _names, "", "More of the agent's environment variables to withhold from tasks")
ENV_BLACKLIST = Option("env.blacklist", _names, "", "An older name of `env.denylist`")
ENFORCE_DISKS = Option("ephemeral_disk.enforce", _matching("(?i)true|false|1|0|pressure", '"true", "false" or "pressure"'), "pressure",
                       "Evict allocations that exceed their disk size. `pressure` does so only on a nearly full disk", "true")
FINGERPRINT_BLACKLIST = Option("fingerprint.blacklist", str, "", "An older name of `fingerprint.denylist`")
FINGERPRINT_DENYLIST = Option("fingerprint.denylist", str, "", "With `env_aws`, do not query the EC2 metadata service")
MANAGE_FIREWALL = Option("firewall.manage", switch, "true", "Let task traffic through ufw and firewalld")
PROTECT_HOST = Option("host.protect", lambda text: switch(text) if text else None, "",
                      "Reserve memory for the platform, and limit all tasks together. The default is the value of `tls.auto_renew`")
ENFORCE_VOLUMES = Option("host_volumes.enforce", switch, "true", "Enforce the capacity of host volumes")
REPLICA_RATE = Option("host_volumes.replica_rate", parse_size, "50MiB", "The bytes per second that a node sends to volume replicas, or 0 for no limit")
ACCESS_LOG = Option("ingress.access_log", switch, "true", "Log each ingress request")
FLOATING_IP = Option("ingress.floating_ip", _floating_ip, "", "An IPv4 address that moves between ingress nodes")
FLOATING_IP_HOOK = Option("ingress.floating_ip_hook", _matching(r"(/[\w./+-]+)?", "an absolute path without spaces or arguments"), "",
                          "A program that claims the floating IP from the provider")
HAPROXY = Option("ingress.haproxy", _matching("(/.*|off)?", 'an absolute path or "off"'), "", "The path of HAProxy, or `off`")
HTTP_PORT = _port("ingress.http_port", "80", "The port for plain HTTP to ingress routes")
MAX_CONNECTIONS = Option("ingress.max_connections", lambda text: _number(text, 0, 1_000_000, "a number"), "0",
                         "The limit on open connections, with none per address. 0 sizes both by the host's memory")
MAX_HEADER_KB = Option("ingress.max_header_kb", lambda text: _number(text, 16, 256, "a number"), "32", "The size limit of request headers")
PREFER_HTTP2 = Option("ingress.prefer_http2", switch, "false", "Prefer HTTP/2 even with HAProxy before 3.0, on which a response that was cut off then looks complete")
TRUSTED_PROXIES = Option("ingress.trusted_proxies", _listed(lambda text: str(ipaddress.ip_network(text))), "",
                         "The CIDRs whose forwarded headers are kept")
READ_ONLY_LOGS = Option("logs.read_only", switch, "true", "Mount the log directory read-only in tasks")
ADVERTISED = Option("network.advertised", _matching("local|nat|off", '"local", "nat" or "off"'), "off",
                    "Also use the advertised IP address for tunnels and task ports. It is on an interface (`local`), or forwarded to the host (`nat`)")
CONFINE = Option("network.confine", switch, "true", "Apply network policy to the requests that the agent sends for a job")
METADATA_ALLOWED = Option("network.metadata_allow", _listed(_matching(r"\*|[^/]+/.+", 'NAMESPACE/JOB, NAMESPACE/* or *')), "",
                          "The jobs whose `bridge` groups may reach a cloud's metadata service, or `*` for every container")
PUBLIC_ADDRESS = Option("network.public_address", lambda text: text and str(ipaddress.ip_address(text)), "",
                        "The IP address at which users reach this node, for URLs and DNS advice")
PROXY_ADDRESSES = Option("proxy.addresses", _listed(lambda text: str(ipaddress.ip_address(text))), "",
                         "The service proxy's listen addresses, instead of loopback and the task bridges")
DENY_LOCAL = Option("proxy.deny_local", switch, "true", "Reject services that have a loopback or link-local address")
PROXY_PORT = _port("proxy.port", "4649", "The port that other nodes' proxies connect to")
REJECT_PLAIN_HTTP = Option("proxy.reject_plain_http", switch, "false", "Accept only TLS on the web port")
WEB_CERTIFICATE = Option("proxy.web_certificate", _path, "", "A file with the certificate and key for the web port")
WEB_PORT = _port("proxy.web_port", "443", "The port for HTTPS, and for services with host names")
CHECKS_ALLOWED = Option("service_checks.allow", _listed(_network), "", "The networks that checks may reach outside of their allocation")
UNATTRIBUTED = Option("services.unattributed_namespaces", _listed(_matching(r"\*|[A-Za-z0-9-]*", 'namespace names or "*"')), "default",
                      "The namespaces that callers outside of an allocation's network may look up")
USERS_DENIED = Option("user.denylist", _names, "", "The users that a task's `user` cannot name")
USER_BLACKLIST = Option("user.blacklist", _names, "", "An older name of `user.denylist`")
USER_CHECKED_DRIVERS = Option("user.checked_drivers", _names, "exec,qemu,java",
                              "The drivers that `user.denylist` applies to. If only this is set, `root` is denied")
# fmt: on
