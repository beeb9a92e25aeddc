"""Fill the tables that have rows only while something is running, pending or failing."""

import json
import urllib.request

from nomadpy.demo.client import until
from tests.support.upgrade.one_node import TOKEN

CLOSED_URL = "http://127.0.0.1:9099/"
CONFIGURATION = (
    f'consul {{ builtin = true }}\nserver {{\n health_webhook {{\n url = "{CLOSED_URL}"\n }}\n}}\n'
)
_TASK = """
    task "main" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["600"]
      }
      resources {
        cpu    = 20
        memory = 16
      }
      %s
    }
"""
_SIZING = 'scaling "cpu" {\n policy {\n check "peak" {\n strategy "app-sizing-max" {}\n }\n }\n }'
_LIVE = """
job "live" {
  group "app" {
    disconnect { stop_on_client_after = "5m" }
    network {
      mode = "bridge"
      port "http" { to = 80 }
    }
    volume "data" {
      type   = "host"
      source = "kept"
      sticky = true
    }
    service {
      name     = "live"
      port     = "http"
      provider = "nomad"
      ingress {
        host_names = ["live.example.org"]
        middleware {
          compress = true
          rate_limit { requests = 10 }
        }
      }
    }
    %s
  }
}
""" % (_TASK % _SIZING)
_QUEUE = """
job "last" {
  type = "batch"
  parameterized { max_running = 1 }
  group "app" {
    %s
  }
}
""" % (_TASK % "")
_WARM = """
job "warm" {
  type = "batch"
  parameterized {}
  runs {
    workers { min = 1 }
  }
  task "main" {
    driver = "raw_exec"
    config {
      command = "/bin/sh"
      args    = ["-c", "exec python3 -m http.server --bind 127.0.0.1 $PORT"]
    }
    resources {
      cpu    = 20
      memory = 64
    }
  }
}
"""


def fill(api):
    """Ends with the job `last`, for which dumping_agent.py waits."""
    _submit(api, _LIVE)
    _submit(api, _WARM)
    until(lambda: api.get("/v1/service/live"), seconds=60, what="the service")
    api.put("/v1/job/live/scale", {"Target": {"Group": "app"}, "Message": "recorded"})
    target = {"JobID": "live", "Group": "app", "Task": "main", "Resource": "CPU"}
    api.put("/v1/recommendation", {**target, "Value": 30})
    api.put("/v1/acl/token/onetime")
    api.put("/v1/alerts/channel/pager", {"Name": "pager", "URL": CLOSED_URL})
    api.put("/v1/alerts/silences", {"Subject": "job/shop", "Duration": 3600 * 10**9})
    external = {"Node": "db1", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": 5432}}
    register = urllib.request.Request(
        "http://127.0.0.1:8500/v1/catalog/register",
        json.dumps(external).encode(),
        {"X-Consul-Token": TOKEN},
        method="PUT",
    )
    urllib.request.urlopen(register, timeout=30).close()
    until(lambda: _channel(api, "pager")["Error"], seconds=400, what="a message")
    api.put("/v1/faults", {"Fault": "dns", "Job": "live", "Duration": 60 * 10**9})
    _release_lock(api)
    _submit(api, _QUEUE)
    for _ in range(2):
        api.put("/v1/job/last/dispatch", {})


def _channel(api, name):
    return next(row for row in api.get("/v1/alerts/channels") if row["Name"] == name)


def _submit(api, source):
    job = api.put("/v1/jobs/parse", {"JobHCL": source})
    api.put("/v1/jobs", {"Job": job, "Submission": {"Source": source, "Format": "hcl2"}})


def _release_lock(api):
    """Leaves a tombstone and a lock delay."""
    settings = {"Checks": [], "Behavior": "delete", "LockDelay": 60 * 10**9}
    session = api.put("/v1/kv/sessions", settings)["ID"]
    api.put("/v1/kv/txn", [{"KV": {"Verb": "lock", "Key": "app/gone", "Session": session}}])
    api.delete(f"/v1/kv/session/{session}")
