"""Agent settings."""

import logging
from pathlib import Path
from unittest import mock

from nomadpy.agent.consul import client as consul_client
from nomadpy.agent.consul import external
from nomadpy.agent.overlay import controller
from nomadpy.agent.task_logs import receiver, store, syslog
from nomadpy.agent.volumes.backups import restic
from nomadpy.backups.s3 import Bucket
from nomadpy.config import load
from nomadpy.config.blocks import AwsStorage
from nomadpy.config.cluster_network import ClientNetworkBlock
from nomadpy.config.devices import Device, DeviceInstance, DeviceMount
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.config.integrations.consul import Consul
from nomadpy.config.integrations.identities import DefaultIdentity
from nomadpy.config.keyring import Transit
from nomadpy.config.task_logs import ReceiverTls, Retention, Syslog
from nomadpy.daemon import process, settings
from nomadpy.daemon.certificates import agent_tls
from nomadpy.daemon.diagnostics import log_file
from nomadpy.daemon.setup import (
    audit,
    client_settings,
    client_setup,
    consul_api,
    devices,
    observability,
    server_setup,
)
from nomadpy.server.access.identity import claims
from nomadpy.server.networking.web_certificates import acme_client
from tests.fields.conversions import arguments, changed, converts, first_call

AGENT = """
data_dir  = "/nonexistent"
bind_addr = "127.0.0.1"
name      = "other-than-the-host"
server {
  enabled           = true
  federated_regions = ["sample"]
  plan_rejection_tracker { enabled = true }
  client_introduction { enforcement = "warn" }
  health_webhook { url = "https://localhost/" }
  fair_share {
    namespace "a" { weight = 1 }
  }
  autoscaler {
    enabled = true
    node_pool "a" {
      command = "/bin/true"
      max     = 3
    }
  }
}
client {
  enabled = true
  host_network "a" { interface = "lo" }
  device_plugin "a" { command = "/bin/true" }
}
log_file = "/nonexistent/log"
tracing { otlp_endpoint = "http://localhost" }
telemetry {
  publish_allocation_metrics        = true
  include_alloc_metadata_in_metrics = true
}
snapshot_agent {
  local_storage { path = "/nonexistent" }
}
audit {
  filter "a" {
    type       = "HTTPEvent"
    endpoints  = ["*"]
    stages     = ["*"]
    operations = ["*"]
  }
  enabled = true
  sink "a" { type = "file" }
}
"""
CONFIG = load.load_text(AGENT)


@converts("agent", changed(CONFIG, ["acl", "enabled"], True), federated_regions=["west"])
def component_settings(config):
    return (
        settings.server_settings(config, "id", "rpc", "http"),
        client_settings.agent_config(config, "http", []),
        client_settings.fingerprint_config(config, "http"),
        client_settings.network_settings(changed(config, ["client", "host_network"], {})),
    )


@converts("agent", changed(CONFIG, ["server", "retry_join"], ["a:4648"]), "ports server.start_join")
def join_addresses(config):
    return settings.server_settings(load._complete(config), "id", "rpc", "http").retry_join


@converts("agent", CONFIG, "ui limits http_api telemetry.prometheus telemetry.require")
def api_settings(config):
    return process.Node._api_config(
        mock.MagicMock(config=config, _https=None, **{"_tls.gate.is_revoked": None})
    )


@converts(
    "agent",
    changed(CONFIG, ["tls", "http"], True),
    "tls.verify_https tls.tls_min tls.tls_cipher",
    tls_cipher_suites="TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
)
def https_settings(config):
    return arguments(process, "https_server_context", lambda: api_settings(config))[0].kwargs


@converts("agent", CONFIG, "telemetry")
def metrics_settings(config):
    node = mock.MagicMock(config=config)
    names = ("JobSummaryGauges", "ServerGauges", "TaskGauges")
    with mock.patch.multiple(process, **dict.fromkeys(names, mock.DEFAULT)) as gauges:
        process.Node._gauges(node)
    return (
        process._metric_labels(config),
        node.metrics.label_callers,
        node.metrics.refresh_with.call_count,
        gauges["JobSummaryGauges"].call_args.kwargs,
        [call.args[-1] for call in gauges["TaskGauges"].call_args_list],
    )


@converts("agent", CONFIG, "log_rotate")
def log_rotation(config):
    with mock.patch.object(logging.getLogger(), "handlers", [logging.NullHandler()]):
        return arguments(log_file, "RotatingFile", lambda: log_file.open_log_file(config, None))


@converts("agent", CONFIG, "audit.sink audit.filter", mode="640")
def audit_settings(config):
    unused = {"address": "", "clock": None, "entropy": None}
    with mock.patch.object(audit, "RotatingFile", mock.call):
        return first_call(audit, "AuditLog", lambda: audit.audit_log(config, None, **unused))


@converts("agent", CONFIG, "tracing")
def trace_sender(config):
    return arguments(
        observability, "otlp_sender", lambda: observability.span_sender(config, config.tracing)
    )


@converts("agent", CONFIG, "usage_history", max_size="9MiB")
def usage_store(config):
    def build():
        observability.usage_recorder(config, mock.Mock(), mock.Mock(), state_dir="/", core_mhz=1)

    return arguments(observability, "UsageStore", build)


@converts("agent", CONFIG, "client.device_plugin.")
def device_plugin(config):
    return first_call(devices, "ExternalPlugin", lambda: devices.build_devices(config, None, None))


@converts("agent.client.volume_backups", restic.VolumeBackupsBlock(repository="/r"))
def restic_environment(block):
    return restic.Repository(block, namespace="default", name="v", cache_dir=Path("/"))._environment


@converts("agent.keyring", Transit(), "address namespace tls_")
def transit_connection(block):
    return block.cluster


@converts("agent.vault.default_identity", DefaultIdentity())
def default_identity(block):
    return claims._from_default("name", block)


@converts(
    "agent.consul",
    Consul(cert_file="cert"),
    "ca_file cert_file key_file verify_ssl",
    verify_ssl=False,
)
def consul_tls(block):
    with mock.patch.object(consul_client, "client_context") as context:
        (loaded,) = arguments(
            consul_client, "load_certificate", lambda: consul_client._tls_context(block)
        )
    return context.call_args, loaded.args[1:], context.return_value.check_hostname is False


@converts("agent.consul", Consul(), "service_auth_method task_auth_method")
def consul_logins(block):
    unused = dict.fromkeys(("node_id", "is_running", "publish"))
    names = ("ConsulTokens", "TaskLogins", "Registrar")
    with mock.patch.multiple(external, **dict.fromkeys(names, mock.DEFAULT)) as parts:
        external.ExternalConsul(block, None, None, None, None, state_dir=Path("/"), **unused)
    return parts["TaskLogins"].call_args.args[-1], parts["Registrar"].call_args.kwargs


@converts("agent.consul", Consul(), "bind_addresses dns_port http_ writes_per_second")
def consul_listener(block):
    parts = dict.fromkeys(("ConsulApi", "NodeListener", "ApiConfig", "dataclasses"), mock.DEFAULT)
    with mock.patch.multiple(consul_api, consul_of=lambda _: block, **parts) as parts:
        consul_api.BuiltinConsul(CONFIG, mock.MagicMock(), "127.0.0.1:1", None)
    return (
        parts["ConsulApi"].call_args.kwargs["settings"],
        parts["NodeListener"].call_args.kwargs["public"],
        parts["ApiConfig"].call_args,
    )


@converts(
    "agent.snapshot_agent.aws_storage",
    AwsStorage(),
    "s3_region s3_force s3_endpoint access_key secret_ session_ ca_file",
    ca_file=__file__,
)
def s3_client(block):
    with mock.patch("botocore.session.Session.create_client") as create:
        Bucket(block)._connect()
    options = create.call_args.kwargs
    return options | {"config": options["config"].s3}


@converts("agent.server.acme", AcmeBlock(eab_key_id="id"), "accept_terms email eab_")
def acme_account(block):
    with mock.patch.object(acme_client, "messages") as messages:
        messages.ExternalAccountBinding.from_data = lambda _key, *credentials: credentials[:2]
        acme_client._register(mock.Mock(), block, mock.Mock())
    return messages.NewRegistration.from_data.call_args


@converts("agent.server.acme", AcmeBlock(dns_hook=["/hook"]), "dns_hook")
def dns_hook(block):
    return first_call(
        acme_client.subprocess, "run", lambda: acme_client._run_hook(block, "present", "a", "b")
    )


@converts(
    "agent.client.device",
    Device(
        ids=["a"],
        device_nodes=["/dev/null"],
        instance={"b": DeviceInstance()},
        mount={"/a": DeviceMount()},
    ),
    numa_node=1,
)
def declared_devices(block):
    return devices.declared({"a/b/c": block}), devices.numa_nodes({"a/b/c": block})


@converts("agent.client.task_logs.otlp", ReceiverTls(cert_file="cert"))
def receiver_certificate(block):
    return first_call(receiver, "load_certificate", lambda: receiver.tls_context(block)).args[1:]


@converts("agent", CONFIG, "tls.auto_renew")
def ca_updates(config):
    tls = mock.Mock(_config=config)
    return first_call(agent_tls, "ca_changes", lambda: agent_tls.AgentTls._ca_changes(tls)).kwargs


@converts("agent", changed(CONFIG, ["client", "servers"], ["a"]), "client.servers")
def server_list(config):
    parts = mock.Mock(_config=config, _server=None, _entropy=None)
    return first_call(
        client_setup, "ServerList", lambda: client_setup.ClientParts._server_caller(parts)
    )


@converts("agent", CONFIG, "client.chroot_env client.users")
def driver_settings(config):
    parts = mock.Mock(_config=config, _http="127.0.0.1:4646", _server_caller=lambda: (None, []))
    on_host = dict.fromkeys(("create_traversable", "Path", "let_through"), mock.DEFAULT)
    with mock.patch.multiple(client_setup, **on_host):
        call = first_call(
            client_setup, "build", lambda: client_setup.ClientParts._build_agent(parts)
        )
    return call.kwargs["chroot"], call.kwargs["dynamic_ids"]


@converts("agent.client.cluster_network", ClientNetworkBlock())
def tunnel_settings(block):
    overlay = mock.MagicMock(
        _settings=block, _check_at_s=0, _unapplied=[], _node_address=lambda: "a"
    )
    overlay._clock.monotonic.return_value = 0
    overlay._obstacle.return_value = ""
    overlay._tunnels.return_value = (controller.VXLAN,)
    overlay._select_keys.return_value = (None, None)
    overlay._table.subnets = dict.fromkeys(range(controller.KEEPALIVE_NODES + 1))
    with mock.patch.multiple(controller.host, conflict=lambda _: "", uplink_mtu=lambda _: 1500):
        member, problem = controller.Overlay._converge(overlay)
    return member.mtu, problem, overlay._kernel.configure.call_args.kwargs


@converts("agent.client.cluster_network", ClientNetworkBlock(), "key_rotation", key_rotation=1)
def rotates_key(block):
    overlay = mock.Mock(_settings=block, _keys=[mock.Mock(created_ns=0)], _rotate_at_s=0)
    overlay._clock = mock.Mock(now_ns=lambda: 2, monotonic=lambda: 0)
    tunnels = (controller.WIREGUARD,)
    return bool(
        first_call(
            controller.keys,
            "generate",
            lambda: controller.Overlay._select_keys(overlay, "", tunnels),
        )
    )


@converts("agent", CONFIG, "server.raft_reserve_mb")
def raft_files(config):
    unused = dict.fromkeys(
        ("rpc", "http", "listen", "network", "metrics", "clock", "entropy"), mock.Mock()
    )
    on_host = ("_check_node_scripts", "RealFiles", "_persistent_id", "with_authorities")
    with mock.patch.multiple(server_setup, **dict.fromkeys(on_host, mock.DEFAULT)):
        return first_call(
            server_setup, "ReservingFiles", lambda: server_setup.build_server(config, **unused)
        )


@converts("agent.client.task_logs.syslog", Syslog(address="udp://localhost"), facility="local7")
def syslog_messages(block):
    batch = [(mock.Mock(kind="stdout"), [mock.Mock(time_ns=0, lines=lambda: ["x" * 100_000])])]
    with mock.patch.object(syslog, "_labels", return_value="-"):
        return syslog.SyslogReceiver(block).encode(batch, None)


@converts("agent.client.task_logs.retention", Retention())
def log_storage_limit(block):
    logs = mock.Mock(_retention=block)
    with mock.patch("shutil.disk_usage", return_value=mock.Mock(used=500, free=500)):
        return first_call(store.eviction, "choose", lambda: store.LogStore._evict(logs, [], 0))
