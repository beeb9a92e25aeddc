# Every field of every kind that a dev agent can apply. Fields that exclude each other are in separate objects.
directory "everything" {}

node_pool "gpu" {
  description       = "GPU hosts"
  node_identity_ttl = "12h"
  meta              = { rack = "a" }

  scheduler_config {
    scheduler_algorithm             = "spread"
    memory_oversubscription_enabled = false
  }
}

quota "small" {
  description = "For one team"

  limit {
    region          = "global"
    variables_limit = 10

    region_limit {
      cpu               = 2500
      cores             = 2
      memory            = 1000
      memory_max        = 2000
      allocations       = 50
      external_services = 5
      host_names        = 5

      device "nvidia/gpu" {
        count = 1
      }

      storage {
        variables    = 10
        host_volumes = "1 GiB"
        csi_volumes  = 100
      }
    }
  }
}

namespace "shop" {
  description           = "Quotes \" and \\ and ${unbalanced} and \u0024{ and %%{ and é"
  quota                 = "small"
  meta                  = { owner = "shop", "with.dot" = "yes" }
  required_extra_claims = { team = "${job.id}" }
  optional_extra_claims = { pool = "${node.pool}" }
  shared_with           = ["default"]

  capabilities {
    enabled_task_drivers   = ["docker"]
    disabled_task_drivers  = ["raw_exec"]
    enabled_network_modes  = ["bridge"]
    disabled_network_modes = ["host"]
  }

  team {
    enabled       = true
    max_processes = 100
  }

  node_pool_config {
    default = "gpu"
    allowed = ["gpu"]
  }

  port_config {
    allowed = [443]
    denied  = ["22"]
  }

  host_name_config {
    allowed = ["shop.example.org"]
    denied  = ["admin.example.org"]
  }
}

namespace "closed" {
  node_pool_config {
    denied = ["gpu"]
  }

  port_config {
    allowed = []
  }
}

policy "readers" {
  description = "Reads the shop"
  rules       = <<EOT
namespace "shop" {
  policy = "read"
}
EOT

  job_acl {
    namespace = "shop"
    job_id    = "web"
    group     = "web"
    task      = "web"
  }
}

policy "other" {
  rules = "node { policy = \"read\" }"
}

role "support" {
  description = "Answers tickets"
  policies    = ["readers"]
}

auth_method "sso" {
  type              = "OIDC"
  token_locality    = "local"
  token_name_format = "${auth_method_name}"
  max_token_ttl     = "8h"
  default           = true

  config {
    oidc_discovery_url    = "https://sso.example.org"
    oidc_client_id        = "nomadpy"
    oidc_client_secret    = "${secret.CLIENT_SECRET}"
    oidc_enable_pkce      = true
    oidc_disable_userinfo = true
    oidc_scopes           = ["groups"]
    bound_audiences       = ["nomadpy"]
    bound_issuer          = ["https://sso.example.org"]
    allowed_redirect_uris = ["http://localhost:4649/oidc/callback"]
    discovery_ca_pem      = ["CERTIFICATE"]
    signing_algs          = ["RS256"]
    expiration_leeway     = "1m"
    not_before_leeway     = "2m"
    clock_skew_leeway     = "90s"
    claim_mappings        = { sub = "subject" }
    list_claim_mappings   = { groups = "groups" }
    verbose_logging       = true
  }
}

auth_method "assertion" {
  type          = "OIDC"
  max_token_ttl = "1h"

  config {
    oidc_discovery_url    = "https://sso.example.org"
    oidc_client_id        = "nomadpy"
    allowed_redirect_uris = ["http://localhost:4649/oidc/callback"]

    oidc_client_assertion {
      audience      = ["https://sso.example.org/token"]
      key_source    = "private_key"
      key_algorithm = "RS256"
      extra_headers = { tenant = "a" }

      private_key {
        pem_key       = "${secret.PRIVATE_KEY}"
        key_id        = "one"
        key_id_header = "kid"
      }
    }
  }
}

auth_method "key-files" {
  type          = "OIDC"
  max_token_ttl = "1h"

  config {
    oidc_discovery_url    = "https://sso.example.org"
    oidc_client_id        = "nomadpy"
    allowed_redirect_uris = ["http://localhost:4649/oidc/callback"]

    oidc_client_assertion {
      key_source = "private_key"

      private_key {
        pem_key_file  = "/etc/nomadpy/sso.key"
        pem_cert_file = "/etc/nomadpy/sso.pem"
      }
    }
  }
}

auth_method "certificate" {
  type          = "OIDC"
  max_token_ttl = "1h"

  config {
    oidc_discovery_url    = "https://sso.example.org"
    oidc_client_id        = "nomadpy"
    allowed_redirect_uris = ["http://localhost:4649/oidc/callback"]

    oidc_client_assertion {
      key_source = "private_key"

      private_key {
        pem_key_file = "/etc/nomadpy/sso.key"
        pem_cert     = "CERTIFICATE"
      }
    }
  }
}

auth_method "runners" {
  type          = "JWT"
  max_token_ttl = "1h"

  config {
    jwks_url     = "https://ci.example.org/keys"
    jwks_ca_cert = "CERTIFICATE"
  }
}

auth_method "static" {
  type          = "JWT"
  max_token_ttl = "1h"

  config {
    jwt_validation_pub_keys = ["PUBLIC_KEY"]
  }
}

binding_rule "support" {
  description = "The support group"
  auth_method = "sso"
  selector    = "\"support\" in list.groups"
  bind_type   = "role"
  bind_name   = "support"
}

admission_policy "priority" {
  description = "Leaves room for urgent work"
  level       = "hard-mandatory"
  policy      = "job.Priority <= 70"
}

alert_channel "pager" {
  url          = "${secret.PAGER_URL}"
  type         = "webhook"
  min_severity = "critical"
}

alert_channel "results" {
  namespace = "shop"
  type      = "runs"
  url       = "${secret.RESULTS_URL}"
  secret    = "${secret.RESULTS_KEY}"
}

settings {
  "audit.enabled"           = true
  "audit.rotate_max_files"  = 10
  "chaos.node_faults"       = false
  "task_logs.otlp.endpoint" = "RECEIVER"
  "task_logs.otlp.headers"  = "${secret.LOG_HEADERS}"
}

variable "nomad/jobs/web" {
  namespace = "shop"
  items     = { MODE = "live", API_KEY = "${secret.API_KEY}" }
}
