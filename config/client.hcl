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

  # These and the driver settings below keep jobs away from the host and from other namespaces.
  # See ../docs/concepts/security.md.
  options {
    "logs.read_only"        = "true"
    "artifacts.deny"        = "127.0.0.0/8, ::1/128, 169.254.0.0/16, fe80::/10, fd00:ec2::254/128"
    "artifacts.isolate_git" = "true"
    "network.confine"       = "true"
    "proxy.deny_local"      = "true"
    "host_volumes.enforce"  = "true"
  }
}

plugin "exec" {
  config {
    denied_host_uids = "0"
    denied_host_gids = "0"
    dynamic_users    = true

    allowed_modes {
      pid = []
      ipc = []
    }
  }
}

plugin "docker" {
  config {
    allow_privileged    = false
    allow_image_load    = false
    allow_log_drivers   = ["json-file", "local", "journald", "none"]
    allow_security_opts = []
    private_images      = true

    allowed_modes {
      network = ["host"]
    }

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
  require_token              = true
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
