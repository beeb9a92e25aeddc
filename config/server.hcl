# One of three servers. The other two differ in name and advertise only.
#
#   nomadpy agent -config /etc/nomadpy/server.hcl
#
# To create its certificates and bootstrap ACLs, see ../docs/reference/installation.md#certificates-by-hand.

name       = "server-1"
region     = "global"
datacenter = "dc1"
data_dir   = "/var/lib/nomadpy"
bind_addr  = "0.0.0.0"

# The addresses that other agents connect to. Default: the interface with the default route.
advertise {
  http = "10.0.0.11"
  rpc  = "10.0.0.11"
}

server {
  enabled          = true
  bootstrap_expect = 3

  server_join {
    retry_join = ["10.0.0.11", "10.0.0.12", "10.0.0.13"]
  }

  # When finished jobs and down nodes are garbage collected.
  job_gc_threshold  = "4h"
  node_gc_threshold = "24h"
}

acl {
  enabled = true
}

# Created with: nomadpy tls ca create
#               nomadpy tls cert create -server -region global
tls {
  http                = true
  rpc                 = true
  verify_https_client = true
  ca_file             = "/etc/nomadpy/tls/nomad-agent-ca.pem"
  cert_file           = "/etc/nomadpy/tls/global-server-nomad.pem"
  key_file            = "/etc/nomadpy/tls/global-server-nomad-key.pem"
}

# The leader saves backups here. They contain secrets.
snapshot_agent {
  interval = "1h"
  retain   = 48

  local_storage {
    path = "/var/lib/nomadpy-snapshots"
  }
}

# Prometheus needs a token with agent { policy = "read" }.
telemetry {
  prometheus_metrics = true
}
