"""/v1/agent/self shows the configuration without its secrets."""

import json
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from nomadpy.config.load import load_text
from nomadpy.daemon.diagnostics.agent_self import REDACTED, shown_config, without_secrets

SECRETS = """
name = "one"
data_dir = "/var/lib/here"
bind_addr = "127.0.0.1"
server {
  enabled = true
  bootstrap_expect = 1
  encrypt = "SECRET-gossip"
}
client {
  enabled = true
  servers = ["10.0.0.2"]
  options {
    "docker.auth.password" = "SECRET-option"
    "driver.raw_exec.enable" = "1"
  }
  meta {
    rack = "r1"
    api_token = "SECRET-meta"
  }
}
acl {
  replication_token = "SECRET-replication"
  token_max_expiration_ttl = "2h"
}
tls {
  ca_file = "/etc/ca.pem"
  cert_file = "/etc/cert.pem"
  key_file = "/etc/SECRET-key.pem"
}
telemetry {
  circonus_api_token = "SECRET-circonus"
}
consul "default" {
  token = "SECRET-consul"
}
vault "default" {
  token = "SECRET-vault"
}
http_api_response_headers {
  X-Frame-Options = "DENY"
  X-Api-Key = "SECRET-header"
}
plugin "docker" {
  args = ["--password=SECRET-argument"]
  config {
    endpoint = "tcp://user:SECRET-url@10.0.0.9:2375"
    auth {
      config = "/etc/SECRET-auth.json"
      helper = "SECRET-helper"
    }
    tls {
      key = "/etc/SECRET-plugin-key.pem"
    }
    volumes {
      enabled = true
    }
  }
}
"""


def reported_config(text: str, *, dev: bool = False) -> dict[str, Any]:
    return shown_config(load_text(text, dev=dev), "127.0.0.1:4646", "127.0.0.1:4647")


def test_no_secret_of_any_kind_is_shown() -> None:
    text = json.dumps(reported_config(SECRETS))
    assert "SECRET" not in text
    assert REDACTED in text


def test_non_secret_settings_are_shown() -> None:
    config = reported_config(SECRETS)
    assert config["Client"]["Options"]["driver.raw_exec.enable"] == "1"
    assert config["Client"]["Meta"]["rack"] == "r1"
    assert config["HTTPAPIResponseHeaders"]["X-Frame-Options"] == "DENY"
    assert config["TLSConfig"]["CAFile"] == "/etc/ca.pem"
    docker = next(p for p in config["Plugins"] if p["Name"] == "docker")
    assert docker["Config"]["volumes"] == {"enabled": True}
    assert docker["Config"]["endpoint"] == f"tcp://{REDACTED}@10.0.0.9:2375"
    assert config["ConfigPaths"] == ["config.hcl"]


def test_the_first_key_is_acl_and_its_unset_limits_are_zero() -> None:
    plain = reported_config('data_dir = "/tmp/x"\n', dev=True)
    assert next(iter(plain)) == "ACL"
    assert plain["ACL"]["TokenMinExpirationTTL"] == 0
    assert plain["ACL"]["TokenMaxExpirationTTL"] == 0
    assert plain["ACL"]["TokenTTL"] == 30_000_000_000
    assert reported_config(SECRETS)["ACL"]["TokenMaxExpirationTTL"] == 7_200_000_000_000


def test_field_names_and_types_match_nomad() -> None:
    config = reported_config('data_dir = "/tmp/x"\n', dev=True)
    assert config["Client"]["GCInterval"] == 600_000_000_000
    assert config["Client"]["CNIPath"] == "/opt/cni/bin:/usr/libexec/cni"
    assert config["Client"]["MaxKillTimeout"] == "30s"
    assert config["Server"]["EvalGCThreshold"] == "1h0m0s"
    assert config["Limits"]["HTTPSHandshakeTimeout"] == "5s"
    assert config["Telemetry"]["PrometheusMetrics"] is True
    assert config["AdvertiseAddrs"] == {
        "HTTP": "127.0.0.1:4646",
        "RPC": "127.0.0.1:4647",
        "Serf": "127.0.0.1:4648",
    }
    json.dumps(config)


_WORD = st.text("abcdefghijklmnopqrstuvwxyz", min_size=1, max_size=5)


@given(
    _WORD,
    st.sampled_from(["token", "password", "Secret", "api_key", "AccessKey", "auth", "encrypt"]),
    st.recursive(
        st.just("SECRET"),
        lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_WORD, inner, max_size=2),
        max_leaves=4,
    ),
)
def test_secret_fields_are_redacted_at_any_depth(prefix: str, name: str, value: Any) -> None:
    tree = {"outer": [{f"{prefix}_{name}": value}], "enabled": True, "count": 3}
    redacted = without_secrets(tree)
    assert "SECRET" not in json.dumps(redacted)
    assert redacted["enabled"] is True
    assert redacted["count"] == 3


def test_the_credentials_of_an_auto_join_address_are_hidden():
    addresses = ["10.0.0.1", "provider=aws secret_access_key=hunter2"]
    redacted = without_secrets({"RetryJoin": addresses})["RetryJoin"]
    assert redacted[0] == "10.0.0.1"
    assert "hunter2" not in redacted[1]
