"""Check that settings are consistent, and that open ports are protected by TLS."""

import ipaddress
import os
import re
import shlex
from collections.abc import Iterator

from nomadpy.config.addresses import is_loopback, listen_addresses, split_host_port
from nomadpy.config.audit import audit_errors
from nomadpy.config.autoscaler import autoscaler_errors
from nomadpy.config.cluster_network import client_network_errors
from nomadpy.config.devices import device_errors, plugin_errors
from nomadpy.config.integrations.acme import acme_errors
from nomadpy.config.integrations.consul import consul_errors
from nomadpy.config.integrations.health_webhook import health_webhook_errors
from nomadpy.config.integrations.identities import identity_errors
from nomadpy.config.integrations.restic import volume_backups_errors
from nomadpy.config.integrations.vault import vault_errors
from nomadpy.config.keyring import keyring_errors
from nomadpy.config.model import Config
from nomadpy.config.observability import observability_errors
from nomadpy.config.server_options import broken_rules
from nomadpy.config.snapshot_agent import snapshot_agent_errors
from nomadpy.config.task_logs import task_logs_errors
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.models.access.cipher_suites import openssl_ciphers
from nomadpy.models.cluster.operator import SCHEDULER_ALGORITHMS
from nomadpy.models.network.overlay import settings_problem
from nomadpy.runtime.errors import ConfigError

LOG_LEVELS = ("TRACE", "DEBUG", "INFO", "WARN", "WARNING", "ERROR", "OFF")
_CORE_RANGE = re.compile(r"\s*([0-9]{1,5}\s*(-\s*[0-9]{1,5}\s*)?)?")


def check(config: Config) -> None:
    """Raise ConfigError that lists everything wrong with the configuration, each with file and line where known."""
    problems = _mode(config) + _names(config) + _server(config) + _client(config) + _ports(config)
    problems += _regions(config)
    problems += (f"{config.origin(path)}{path} {error}" for path, error in _range_errors(config))
    problems += audit_errors(config)
    problems += consul_errors(config) + vault_errors(config) + identity_errors(config)
    problems += keyring_errors(config) + snapshot_agent_errors(config)
    problems += [
        f"{config.origin(path)}{path} {error}"
        for path, error in observability_errors(config.usage_history, config.tracing)
    ]
    problems += task_logs_errors(config.client.task_logs, config.origin)
    if config.client.volume_backups is not None:
        prefix = f"{config.origin('client.volume_backups')}client.volume_backups"
        problems += (
            f"{prefix}.{error}" for error in volume_backups_errors(config.client.volume_backups)
        )
    if len(problems) == 1:
        raise ConfigError(problems[0])
    if problems:
        raise ConfigError(
            "the configuration has these errors:\n"
            + "\n".join(f"  - {problem}" for problem in problems)
        )


def _range_errors(config: Config) -> Iterator[tuple[str, str]]:
    """Yield paths and errors."""
    client = config.client
    if config.server.job_max_count < 0:
        yield "server.job_max_count", "must not be negative (0 means no limit)"
    for name, version in (("bridge_network_subnet", 4), ("bridge_network_subnet_ipv6", 6)):
        subnet = getattr(client, name)
        if (subnet or version == 4) and (problem := _network_error(subnet, version)):
            yield f"client.{name}", problem
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}", bridge := client.bridge_network_name):
        yield (
            "client.bridge_network_name",
            f"must be a valid interface name of at most 15 characters, not {bridge!r}",
        )


def check_tls(config: Config) -> list[str]:
    """Return warnings about the security of this agent's listeners.

    Raises ConfigError if a listener would be reachable from other hosts without TLS, the API
    would be open to them without authentication, or a TLS setting is missing or invalid.
    """
    problems: list[str] = []
    exposed = [
        (service, address)
        for service, protected in (("http", config.tls.http), ("rpc", config.tls.rpc))
        for address in listen_addresses_for(config, service)
        if not protected and not _local(address)
    ]
    if exposed:
        listeners = ", ".join(f"{service} on {address}" for service, address in exposed)
        origin, directory = config.origin("bind_addr"), _config_directory(config)
        raise ConfigError(
            f"{origin}{listeners} would be reachable from other machines without TLS.\n"
            "To keep this configuration and add TLS to it, run one of:\n"
            f"  nomadpy cluster init -adopt {directory}        (on the first server)\n"
            f"  nomadpy cluster join -adopt {directory} TOKEN  (on every other host)\n"
            'For local use only, set bind_addr = "127.0.0.1". To issue certificates yourself, run `nomadpy tls ca create` and '
            f"`nomadpy tls cert create -{_role(config)} -region {config.region}`, and add:\n"
            '  tls { rpc = true  http = true  ca_file = "..."  cert_file = "..."  key_file = "..." }\n'
            "  acl { enabled = true }"
        )
    if config.tls.rpc or config.tls.http:
        problems += [
            f"tls.{name} is required when TLS is enabled"
            for name in ("ca_file", "cert_file", "key_file")
            if not getattr(config.tls, name)
        ]
    if config.tls.tls_min_version.lower() not in ("tls12", "tls13"):
        problems.append(
            f'{config.origin("tls.tls_min_version")}tls.tls_min_version must be "tls12" or "tls13", '
            f"not {config.tls.tls_min_version!r}"
        )
    try:
        openssl_ciphers(config.tls.tls_cipher_suites)
    except ValueError as error:
        problems.append(f"{config.origin('tls.tls_cipher_suites')}tls.tls_cipher_suites {error}")
    problems += _open_api_errors(config)
    if problems:
        raise ConfigError("\n".join(problems))
    return _tls_warnings(config) + _acl_warnings(config)


def _open_api_errors(config: Config) -> list[str]:
    exposed = [address for address in listen_addresses_for(config, "http") if not _local(address)]
    has_chosen = (
        config.acl.enabled or config.tls.verify_https_client or config.acl.allow_unauthenticated
    )
    if has_chosen or not exposed:
        return []
    origin = config.origin("addresses.http" if config.addresses.http else "bind_addr")
    return [
        f"{origin}the API on {', '.join(exposed)} would let any machine read secrets and run jobs. Add one of:\n"
        "  acl { enabled = true }                 (require tokens; then run `nomadpy acl bootstrap`)\n"
        "  tls { verify_https_client = true }     (require certificates from `nomadpy tls cert create -cli`)\n"
        "  acl { allow_unauthenticated = true }   (trust every machine that can reach the address)"
    ]


def listen_addresses_for(config: Config, service: str) -> list[str]:
    """Where a service listens, with address templates taken as reachable from outside."""
    configured = getattr(config.addresses, service) or config.bind_addr
    if "{{" in configured:
        return [configured]
    return listen_addresses(config, "http" if service == "http" else "rpc")


def _tls_warnings(config: Config) -> list[str]:
    warnings: list[str] = []
    if not (config.tls.rpc and config.tls.http) and not config.dev_mode:
        warnings.append(
            "TLS is disabled, so this agent is local only and other hosts cannot reach it"
        )
    if config.tls.http and not config.tls.verify_https_client and not config.acl.enabled:
        warnings.append(
            "tls.verify_https_client is off: anyone who can reach the HTTP address can connect "
            "without a certificate"
        )
    if config.tls.rpc_upgrade_mode:
        warnings.append(
            "tls.rpc_upgrade_mode has no effect: plaintext RPC is never accepted when TLS is "
            "enabled"
        )
    return warnings


def _acl_warnings(config: Config) -> list[str]:
    dependents = {
        "telemetry.require_token": config.telemetry.require_token,
        "acl.restrict_service_lookups": config.acl.restrict_service_lookups,
    }
    return [
        f"{name} has no effect without ACLs: set acl {{ enabled = true }}"
        for name, is_set in dependents.items()
        if is_set and name in config.origins and not config.acl.enabled
    ]


def _config_directory(config: Config) -> str:
    source = config.sources[0] if config.sources else "CONFIG_DIR"
    return shlex.quote(os.path.dirname(source) if os.path.isfile(source) else source)


def _role(config: Config) -> str:
    return "server" if config.server.enabled or not config.client.enabled else "client"


def _local(address: str) -> bool:
    return address.startswith("unix://") or is_loopback(split_host_port(address)[0])


def _mode(config: Config) -> list[str]:
    problems: list[str] = []
    if not (config.server.enabled or config.client.enabled):
        problems.append(
            "Must specify either server, client or dev mode for the agent: server { enabled = true }, "
            "client { enabled = true }, or -dev"
        )
    if not config.dev_mode:
        if not config.data_dir:
            problems.append(
                'Must specify "data_dir", the directory where the agent persists its state'
            )
        elif not config.data_dir.startswith("/"):
            problems.append(
                f"{config.origin('data_dir')}data_dir must be given as an absolute path, not {config.data_dir!r}"
            )
    if config.server.bootstrap_expect and not config.server.enabled:
        problems.append(
            f"{config.origin('server.bootstrap_expect')}bootstrap_expect requires server mode to be enabled"
        )
    return problems


def _regions(config: Config) -> list[str]:
    others, source = config.other_regions, config.server.authoritative_region
    problems = [
        f"{config.origin('server.federated_regions')}server.federated_regions contains an invalid "
        f"region name: {name!r}"
        for name in others
        if not re.fullmatch(r"[A-Za-z0-9_-]+", name)
    ]
    if others and source not in ("", config.region, *others):
        problems.append(
            f"{config.origin('server.authoritative_region')}server.authoritative_region "
            f"{source!r} must also be listed in server.federated_regions"
        )
    return problems


def _names(config: Config) -> list[str]:
    problems: list[str] = []
    if not config.region or any(char in config.region for char in "/\0 \t\n"):
        problems.append(
            f"{config.origin('region')}region must be a name without slashes or spaces, not "
            f"{config.region!r}"
        )
    if (
        not config.datacenter
        or "*" in config.datacenter
        or any(c in config.datacenter for c in "\0 \t\n")
    ):
        problems.append(
            f"{config.origin('datacenter')}datacenter must be a name without spaces or '*', not "
            f"{config.datacenter!r}"
        )
    if any(char in config.name for char in "\0 \t\n/"):
        problems.append(
            f"{config.origin('name')}name must not contain spaces or slashes: {config.name!r}"
        )
    if config.log_level.upper() not in LOG_LEVELS:
        hint = did_you_mean(config.log_level, [level.lower() for level in LOG_LEVELS])
        problems.append(
            f"{config.origin('log_level')}log_level {config.log_level!r} is not one of {', '.join(LOG_LEVELS)}. {hint}".rstrip()
        )
    if config.client.node_pool == "all" or not config.client.node_pool:
        problems.append(
            f"{config.origin('client.node_pool')}client.node_pool must be a node pool other than 'all'"
        )
    return problems


def _server(config: Config) -> list[str]:
    server = config.server
    problems: list[str] = []

    def reject(name: str, message: str) -> None:
        problems.append(f"{config.origin(f'server.{name}')}server.{name} {message}")

    for name, problem in broken_rules(server):
        reject(name, problem)
    if (
        server.job_max_priority >= 1
        and not 1 <= server.job_default_priority <= server.job_max_priority
    ):
        reject(
            "job_default_priority",
            f"must be between 1 and job_max_priority ({server.job_max_priority})",
        )
    for dialect in server.ingress_tags:
        if dialect not in ("traefik", "fabio"):
            reject("ingress_tags", f"can list traefik and fabio, not {dialect!r}")
    for kind in server.enabled_schedulers:
        if kind not in ("service", "batch", "system", "sysbatch", "_core"):
            reject(
                "enabled_schedulers",
                f"contains unknown scheduler {kind!r}; use service, batch, system or sysbatch",
            )
    if server.fair_share.mode not in ("weighted", "dominant", "priority"):
        reject(
            "fair_share.mode",
            f"must be weighted, dominant or priority, not {server.fair_share.mode!r}",
        )
    for namespace, share in server.fair_share.namespace.items():
        if not 0 < share.weight < float("inf"):
            reject(f"fair_share.namespace.{namespace}.weight", "must be greater than zero")
    for name, problem in autoscaler_errors(server.autoscaler):
        reject(f"autoscaler.{name}", problem)
    if "server.acme" in config.origins:
        for name, error in acme_errors(server.acme):
            reject(f"acme.{name}", error)
    if network_problem := settings_problem(server.cluster_network.initial):
        reject("cluster_network", f"is invalid: {network_problem}")
    if "server.health_webhook" in config.origins:
        for name, error in health_webhook_errors(server.health_webhook):
            reject(f"health_webhook.{name}", error)
    tracker = server.plan_rejection_tracker
    if tracker.enabled and (tracker.node_threshold <= 0 or tracker.node_window <= 0):
        reject(
            "plan_rejection_tracker",
            "requires node_threshold and node_window to be greater than zero",
        )
    pace = server.eviction_pace
    if not 0 <= pace.silent_share <= 1:
        reject("eviction_pace.silent_share", "must be between 0 and 1; 1 disables throttling")
    if pace.interval <= 0 or pace.window <= 0 or pace.min_nodes < 0:
        reject(
            "eviction_pace", "requires a positive interval and window, and a non-negative min_nodes"
        )
    algorithm = server.default_scheduler_config.scheduler_algorithm
    if algorithm not in SCHEDULER_ALGORITHMS:
        reject(
            "default_scheduler_config.scheduler_algorithm",
            f"must be one of {', '.join(SCHEDULER_ALGORITHMS)}, not {algorithm!r}",
        )
    return problems


def _client(config: Config) -> list[str]:
    client = config.client
    problems: list[str] = []

    def reject(name: str, message: str) -> None:
        problems.append(f"{config.origin(f'client.{name}')}client.{name} {message}")

    if not 0 < client.min_dynamic_port <= client.max_dynamic_port < 65536:
        reject(
            "min_dynamic_port",
            "and max_dynamic_port must be valid ports, and the minimum must not exceed the maximum",
        )
    for name in (
        "cpu_total_compute",
        "memory_total_mb",
        "disk_total_mb",
        "disk_free_mb",
        "gc_max_allocs",
    ):
        if getattr(client, name) < 0:
            reject(name, "must not be negative")
    core_lists = {
        "reservable_cores": client.reservable_cores,
        "reserved.cores": client.reserved.cores,
    }
    for name, text in core_lists.items():
        if not all(_CORE_RANGE.fullmatch(part) for part in text.split(",")):
            reject(name, f'must list cores, such as "0-3,6", not {text!r}')
    pressure = client.pressure
    if not (0 <= pressure.disk <= 100 and 0 <= pressure.memory <= 100):
        reject(
            "pressure",
            "requires disk and memory to be between 0 and 100 percent; 0 disables the check",
        )
    if pressure.relief < 0 or pressure.interval < 1_000_000_000:
        reject("pressure", "requires relief to be at least 0 and interval to be at least 1s")
    if client.artifact.decompression_file_count_limit < 0:
        reject("artifact.decompression_file_count_limit", "must not be negative")
    if client.gc_parallel_destroys < 1:
        reject("gc_parallel_destroys", "must be at least 1")
    for label, volume in client.host_volume.items():
        if not volume.path.startswith("/"):
            reject(f"host_volume.{label}", f"requires an absolute path, not {volume.path!r}")
    for name, error in client_network_errors(client.cluster_network):
        reject(f"cluster_network.{name}", error)
    for label, network in client.host_network.items():
        if network.cidr and (problem := _network_error(network.cidr, 0)):
            reject(f"host_network.{label}.cidr", problem)
        for problem in reserved_port_errors(network.reserved_ports):
            reject(f"host_network.{label}.reserved_ports", f"is invalid: {problem}")
    for label, device in client.device.items():
        for problem in device_errors(label, device):
            reject(f"device.{label}", problem)
    for label, plugin in client.device_plugin.items():
        for problem in plugin_errors(plugin):
            reject(f"device_plugin.{label}", problem)
    problems += [
        f"{config.origin('client.reserved.reserved_ports')}client.reserved.reserved_ports: {problem}"
        for problem in reserved_port_errors(client.reserved.reserved_ports)
    ]
    return problems


def _network_error(text: str, version: int) -> str:
    """Return why a CIDR block is invalid. `version` is 4, 6, or 0 to accept either family and host
    addresses.
    """
    try:
        network = ipaddress.ip_network(text, strict=bool(version))
    except ValueError:
        return f"must be a CIDR block such as 10.0.0.0/16, not {text!r}"
    if version and network.version != version:
        return f"must be an IPv{version} CIDR block, not {text!r}"
    return ""


def reserved_ports(text: str) -> list[int]:
    """Return the ports of "22,80,8000-8010", sorted. Raises ConfigError."""
    problems = reserved_port_errors(text)
    if problems:
        raise ConfigError(f"reserved ports {text!r}: {problems[0]}")
    out: set[int] = set()
    for part in text.replace(" ", "").split(","):
        if part:
            first, _, last = part.partition("-")
            out.update(range(int(first), int(last or first) + 1))
    return sorted(out)


def reserved_port_errors(text: str) -> list[str]:
    """Return the errors in a port list."""
    problems: list[str] = []
    for part in text.replace(" ", "").split(","):
        bounds = part.split("-")
        if not part:
            continue
        if len(bounds) > 2 or not all(
            end.isascii() and end.isdigit() and len(end) < 6 for end in bounds
        ):
            problems.append(f"{part!r} is not a port or a range")
        elif not 0 < int(bounds[0]) <= int(bounds[-1]) < 65536:
            problems.append(f"{part!r} must be within 1-65535, with the lower port first")
    return problems


def _ports(config: Config) -> list[str]:
    problems: list[str] = []
    for name in ("http", "rpc", "serf"):
        port = getattr(config.ports, name)
        if not 0 <= port < 65536:
            problems.append(
                f"{config.origin(f'ports.{name}')}ports.{name} must be between 0 and 65535, not {port}"
            )
    if config.ports.http == config.ports.rpc != 0:
        problems.append(
            f"{config.origin('ports.rpc')}ports.http and ports.rpc are both {config.ports.rpc}"
        )
    return problems
