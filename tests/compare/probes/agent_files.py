"""Which agent configurations are accepted, and the values that take effect."""

import json
import re
import tempfile
from pathlib import Path

from nomadpy.config.load import check_tls, load
from nomadpy.runtime.errors import ConfigError
from tests.compare.cases import cases, in_parallel, multiline
from tests.compare.job_reading import IN_PROCESS
from tests.compare.management import management
from tests.compare.programs import NOMADPY
from tests.compare.registry import flattened, probe

_BASE = """
data_dir  = "/var/lib/agent"
bind_addr = "127.0.0.1"
advertise { http = "127.0.0.1" rpc = "127.0.0.1" serf = "127.0.0.1" }
server { enabled = true }
client { enabled = true }
"""
_OTHER_VALUES = {"zero": {r"\d+": "0", r'".*"': '""'}, "negative": {r"\d+": "-1"}}
EFFECTIVE = """
# A zero value keeps the default or the value of an earlier file. Maps are merged.
name       = ""
region     = ""
datacenter = "b"
log_level  = ""
log_json   = "true"
acl = { enabled = true, token_ttl = "90s" policy_ttl = "" }
ports { serf = 0 }
limits { rpc_max_conns_per_client = 0 }
client {
  enabled              = false
  node_class           = ""
  node_pool            = ""
  cpu_total_compute    = 0
  network_speed        = 010
  gc_max_allocs        = "0x10"
  gc_parallel_destroys = 0
  max_kill_timeout     = "45s"
  no_host_uuid         = true
  bridge_network_name  = ""
  meta { a.b = 1.50, escaped = "\\x41\\101\\u0041", kept = "${a}", rack = "r2" }
  reserved { memory = "64" reserved_ports = 22 }
}
server {
  bootstrap_expect   = 0
  heartbeat_grace    = "0s"
  event_buffer_size  = 50
  job_max_priority   = 200
  enabled_schedulers = ["service", "batch"]
}
telemetry { disable_hostname = 1 }
"""
_REPORTED = re.compile(
    r"NodeName|Region|Datacenter|LogLevel|LogJson|Ports/.*|Limits/.*Client|ACL/(Enabled|.*[ne]TTL|PolicyTTL)|Telemetry/DisableHostname"
    r"|Client/(Enabled|NodeClass|CpuCompute|NetworkSpeed|GC.*[sld]|MaxKillTimeout|NoHostUUID|M..DynamicPort|Meta/.*|Reserved/.*)"
    r"|Server/(Enabled|BootstrapExpect|EventBufferSize|JobMaxPriority|EnabledSchedulers)"
)


def accepted(agent, text):
    """Return whether `config validate` accepts the text after the base file."""
    directory = Path(tempfile.mkdtemp(dir=agent.folder))
    base, file = (
        directory / "base.hcl",
        directory / ("case.json" if text.startswith("{") else "case.hcl"),
    )
    base.write_text(_BASE)
    file.write_text(text)
    if agent.program != NOMADPY:
        return agent.cli("config", "validate", str(base), str(file)).returncode == 0
    # What the command does, without starting Python for each case.
    try:
        with IN_PROCESS:
            check_tls(load([str(base), str(file)], {}))
    except ConfigError:
        return False
    return True


def as_hcl(path, arguments):
    text = "\n".join(f"{name} = {value}" for name, value in arguments.items())
    for header in reversed(path):
        text = f"{header} {{\n{text}\n}}"
    return text


def as_json(path, arguments):
    value = {name: json.loads(text) for name, text in arguments.items()}
    for key in reversed(" ".join(path).replace('"', "").split()):
        value = {key: value}
    return json.dumps(value)


def each_accepted(agent, path, arguments, changed):
    """Return whether each changed setting is accepted. Starting Nomad is slow, so they are tried together first."""
    if not changed or accepted(agent, as_hcl(path, arguments | changed)):
        return dict.fromkeys(changed, True)
    if len(changed) == 1:
        return dict.fromkeys(changed, False)
    items, middle = list(changed.items()), len(changed) // 2
    first, second = (dict(half) for half in (items[:middle], items[middle:]))
    return each_accepted(agent, path, arguments, first) | each_accepted(
        agent, path, arguments, second
    )


def block(agent, name, text):
    path = [] if name == "top" else name.split("/")
    arguments = dict(assignment.split(" = ") for assignment in text.split("; "))
    seen = {
        "HCL": accepted(agent, as_hcl(path, arguments)),
        "JSON": accepted(agent, as_json(path, arguments)),
    }
    for kind, values in _OTHER_VALUES.items():
        changed = {
            key: other
            for key, value in arguments.items()
            for pattern, other in values.items()
            if re.fullmatch(pattern, value)
        }
        seen[kind] = each_accepted(agent, path, arguments, changed)
    return {kind: result for kind, result in seen.items() if result != {}}


@probe
def settings(agent):
    return in_parallel(lambda name, text: block(agent, name, text), cases("agent_settings.txt"))


@probe
def syntax(agent):
    return in_parallel(lambda _, text: accepted(agent, multiline(text)), cases("agent_syntax.txt"))


@probe(config=EFFECTIVE)
def effective(agent):
    config = flattened(management(agent).call("/v1/agent/self")["config"])
    return {key: value for key, value in config.items() if _REPORTED.fullmatch(key)}
