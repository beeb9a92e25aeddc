"""Find the configuration errors that would stop an agent, by building its parts without starting them."""

from pathlib import Path

from nomadpy.agent.fingerprint.cpu import missing_cores
from nomadpy.agent.servers import discovery
from nomadpy.config.client_options import check_options
from nomadpy.config.keyring import keyring_settings
from nomadpy.config.model import Config
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError


def check_startup(config: Config) -> list[str]:
    """Return the warnings. This writes no file and contacts no server. Raises ConfigError."""
    warnings, client = [], config.client
    try:
        _build_parts(config)
    except ValueError as error:
        raise ConfigError(str(error)) from error
    except PermissionError as error:
        warnings.append(
            f"Cannot read {error.filename}. Run this as the agent's user to check everything."
        )
    if client.enabled and not (
        config.server.enabled or client.servers or client.server_join.retry_join
    ):
        warnings.append("client.servers is empty, so the agent starts only with the -servers flag.")
    if client.enabled and (cores := missing_cores(client.reservable_cores, client.reserved.cores)):
        warnings.append(
            f"client.reservable_cores or client.reserved.cores lists cores that this host lacks: {cores}. "
            "The agent ignores them."
        )
    return warnings + discovery.problems(config)


def _build_parts(config: Config) -> None:
    if config.tracing.otlp_endpoint:
        from nomadpy.daemon.setup.observability import span_sender

        span_sender(config, config.tracing)
    if config.server.enabled:
        from nomadpy.daemon.settings import server_settings
        from nomadpy.daemon.setup.metrics_source_cas import with_authorities
        from nomadpy.pki.keyring import load_key_file

        if file := keyring_settings(config).file:
            load_key_file(Path(file))
        with_authorities(server_settings(config, "", "", ""))
    if config.client.enabled:
        from nomadpy.agent.dns.settings import dns_settings
        from nomadpy.agent.drivers.registry import build
        from nomadpy.agent.proxy.listen_addresses import port_of
        from nomadpy.daemon.setup.client_settings import agent_config
        from nomadpy.daemon.setup.devices import build_devices, driver_plugins

        options, chroot = config.client.options, config.client.chroot_env
        check_options(options, config.origin("client.options"))
        dns_settings(options, (config.ports.http, config.ports.rpc, port_of(options)))
        build(
            driver_plugins(config.plugins), SystemClock(), options=options, chroot=chroot, mock=True
        )
        build_devices(config, SystemClock(), SystemEntropy())
        agent_config(config, "", [])
