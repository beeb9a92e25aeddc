# A client.
#
#   nomadpy agent -config /etc/nomadpy/client.hcl
#
# To create its certificates and bootstrap ACLs, see ../docs/reference/installation.md#certificates-by-hand.

region     = "global"
datacenter = "dc1"
data_dir   = "/var/lib/nomadpy"
bind_addr  = "0.0.0.0"

client {
  enabled    = true
  node_class = "general"

  server_join {
    retry_join = ["10.0.0.11", "10.0.0.12", "10.0.0.13"]
  }

  # Jobs can select these with constraints such as ${meta.rack}.
  meta {
    rack = "r1"
    ssd  = "true"
  }

  # Resources reserved for the host, in MHz and MiB.
  reserved {
    cpu            = 500
    memory         = 512
    disk           = 1024
    reserved_ports = "22"
  }

  # A static volume that jobs can mount by name. Dynamic volumes are created in data_dir/host_volumes.
  host_volume "certificates" {
    path      = "/etc/ssl/certs"
    read_only = true
  }

  # Finished allocations are garbage collected above this count or disk usage.
  gc_max_allocs           = 50
  gc_disk_usage_threshold = 80
}

plugin "docker" {
  config {
    allow_privileged = false

    volumes {
      enabled = false
    }

    gc {
      image_delay = "1h"
    }
  }
}

plugin "raw_exec" {
  config {
    enabled = false
  }
}

acl {
  enabled = true
}

# Prometheus needs a token with agent { policy = "read" }.
telemetry {
  prometheus_metrics         = true
  publish_node_metrics       = true
  publish_allocation_metrics = true
}

# Created with: nomadpy tls cert create -client -region global
tls {
  http                = true
  rpc                 = true
  verify_https_client = true
  ca_file             = "/etc/nomadpy/tls/nomad-agent-ca.pem"
  cert_file           = "/etc/nomadpy/tls/global-client-nomad.pem"
  key_file            = "/etc/nomadpy/tls/global-client-nomad-key.pem"
}
