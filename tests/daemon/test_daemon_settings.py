"""Configuration settings reach the components that use them."""

from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.config.load import load_text
from nomadpy.config.model import Config
from nomadpy.daemon.settings import raft_config, server_settings, with_port
from nomadpy.daemon.setup.client_settings import agent_config, fingerprint_config

TEXT = """
region = "north"
datacenter = "dc7"
name = "one"
data_dir = "/var/lib/here"
bind_addr = "127.0.0.1"
server {
  enabled = true
  bootstrap_expect = 3
  heartbeat_grace = "20s"
  min_heartbeat_ttl = "5s"
  failover_heartbeat_ttl = "1m"
  max_heartbeats_per_second = 10
  eval_gc_threshold = "2h"
  job_max_priority = 200
  enabled_schedulers = ["service"]
  raft_multiplier = 2
  raft_snapshot_threshold = 100
  raft_trailing_logs = 50
  server_join {
    retry_join = ["10.0.0.2", "10.0.0.3:99", "10.0.0.4:4648"]
  }
  default_scheduler_config {
    scheduler_algorithm = "spread"
  }
}
client {
  enabled = true
  node_class = "fast"
  node_pool = "gpu"
  node_max_allocs = 9
  max_kill_timeout = "1m"
  network_interface = "eth9"
  cpu_total_compute = 4000
  memory_total_mb = 2000
  min_dynamic_port = 30000
  max_dynamic_port = 30100
  servers = ["10.0.0.2"]
  meta {
    rack = "r1"
  }
  options {
    a = "b"
  }
  reserved {
    cpu = 100
    memory = 200
    disk = 300
    reserved_ports = "22"
  }
  host_volume "shared" {
    path = "/srv/shared"
    read_only = true
  }
}
"""


def config(text: str = TEXT) -> Config:
    return load_text(text)


def test_server_settings_follow_the_configuration() -> None:
    settings = server_settings(config(), "an-id", "127.0.0.1:4647", "127.0.0.1:4646")
    assert (settings.id, settings.name, settings.region) == ("an-id", "one", "north")
    assert settings.datacenter == "dc7"
    assert settings.bootstrap_expect == 3
    assert settings.retry_join == ["10.0.0.2:4647", "10.0.0.3:99", "10.0.0.4:4647"]
    assert settings.heartbeat_grace_s == 20
    assert settings.heartbeat_min_ttl_s == 5
    assert settings.heartbeat_failover_ttl_s == 60
    assert settings.heartbeats_per_second == 10
    assert settings.eval_gc_s == 7200
    assert settings.job_max_priority == 200
    assert settings.scheduler_types == ("service",)
    assert settings.scheduler_algorithm == "spread"


def test_all_schedulers_run_when_none_is_named() -> None:
    settings = server_settings(config(TEXT.replace('["service"]', "[]")), "i", "r:1", "h:1")
    assert settings.scheduler_types == ("service", "batch", "system", "sysbatch")


def test_raft_applies_its_multiplier_and_is_durable_outside_dev_mode() -> None:
    settings = raft_config(config(), "an-id", "127.0.0.1:4647")
    settings.check()
    assert (settings.server_id, settings.name, settings.address) == (
        "an-id",
        "one",
        "127.0.0.1:4647",
    )
    assert settings.data_dir == "/var/lib/here/server/raft"
    assert (settings.election_min_s, settings.election_max_s) == (1.6, 3.2)
    assert (settings.snapshot_entries, settings.trailing_entries) == (100, 50)
    assert settings.fsync


def test_raft_skips_fsync_in_dev_mode() -> None:
    settings = raft_config(
        load_text('data_dir = "/nonexistent/data"\n', dev=True), "i", "127.0.0.1:1"
    )
    settings.check()
    assert not settings.fsync


def test_client_settings_follow_the_configuration() -> None:
    settings = agent_config(config(), "127.0.0.1:4646", ["10.0.0.2:4647"])
    assert (settings.name, settings.region, settings.datacenter) == ("one", "north", "dc7")
    assert (settings.node_class, settings.node_pool, settings.node_max_allocs) == ("fast", "gpu", 9)
    assert (settings.data_dir, settings.alloc_dir) == (
        "/var/lib/here/client",
        "/var/lib/here/alloc",
    )
    assert settings.meta == {"rack": "r1"}
    assert settings.options == {"a": "b"}
    assert settings.servers == ["10.0.0.2:4647"]
    assert settings.http_addr == "127.0.0.1:4646"
    assert settings.max_kill_timeout_s == 60
    assert settings.limits_imported_jobs
    assert settings.reserved.cpu.cpu_shares == 100
    assert settings.reserved.memory.memory_mb == 200
    assert settings.reserved.disk.disk_mb == 300
    assert settings.reserved.networks.reserved_host_ports == "22"
    assert settings.host_volumes["shared"].path == "/srv/shared"
    assert settings.host_volumes["shared"].read_only
    assert not settings.destroy_on_exit
    assert not settings.tls_enabled


def test_template_settings_follow_the_configuration() -> None:
    extra = """
client {
  template {
    function_denylist    = ["env"]
    disable_file_sandbox = true
    wait {
      min = "0s"
      max = "10s"
    }
    wait_bounds {
      min = "1s"
      max = "1m"
    }
  }
}
"""
    settings = agent_config(config(TEXT + extra), "127.0.0.1:4646", []).templates
    assert (settings.denied, settings.host_files) == (("env",), True)
    assert (settings.wait.least_s, settings.wait.most_s) == (0.0, 10.0)
    assert settings.bounds is not None
    assert (settings.bounds.least_s, settings.bounds.most_s) == (1.0, 60.0)
    defaults = agent_config(config(), "127.0.0.1:4646", []).templates
    assert defaults == TemplateSettings(private=defaults.private)


def test_a_dev_agent_stops_its_workloads_on_exit() -> None:
    settings = agent_config(
        load_text('data_dir = "/nonexistent/data"\n', dev=True), "127.0.0.1:1", []
    )
    assert settings.destroy_on_exit


def test_fingerprint_settings_follow_the_configuration() -> None:
    settings = fingerprint_config(config(), "127.0.0.1:4646")
    assert settings.network_interface == "eth9"
    assert (settings.cpu_total_compute, settings.memory_total_mb) == (4000, 2000)
    assert (settings.min_dynamic_port, settings.max_dynamic_port) == (30000, 30100)
    assert (settings.reserved_cpu_mhz, settings.reserved_memory_mb, settings.reserved_disk_mb) == (
        100,
        200,
        300,
    )
    assert settings.reserved_ports == "22"
    assert settings.data_dir == "/var/lib/here/alloc"


def test_the_default_port_is_added_only_if_missing() -> None:
    assert with_port("10.0.0.2", 4647) == "10.0.0.2:4647"
    assert with_port("10.0.0.2:99", 4647) == "10.0.0.2:99"
    assert with_port("[::1]:99", 4647) == "[::1]:99"
    assert with_port("::1", 4647) == "[::1]:4647"


def test_an_artifact_limit_of_zero_means_no_limit() -> None:
    text = """
    data_dir = "/nonexistent/data"
    client {
      artifact {
        http_max_size                  = "0"
        decompression_size_limit       = "0"
        decompression_file_count_limit = 0
        http_read_timeout              = "0s"
        git_timeout                    = "0s"
      }
    }
    """
    settings = agent_config(load_text(text, dev=True), "127.0.0.1:4646", []).artifacts
    assert min(settings.most_bytes, settings.most_unpacked_bytes, settings.most_files) > 1 << 50
    assert min(settings.web_timeout_s, settings.git_timeout_s) > 365 * 86_400
