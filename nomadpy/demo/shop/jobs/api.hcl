# Serves products through the cache, and queues orders for the worker.

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "api_port" {
  type    = number
  default = 8081
}

variable "cache_port" {
  type    = number
  default = 8082
}

job "api" {
  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
  }

  group "api" {
    count = 2

    scaling {
      min = 1
      max = 10
    }

    network {
      port "http" {}
    }

    service {
      name = "api"
      port = "http"

      proxy {
        port = var.api_port
      }

      # The demo's nodes do not serve this route, because the ingress listens on public addresses.
      ingress {
        host_names = ["api.shop.example"]
      }

      check {
        type     = "http"
        path     = "/health"
        interval = "2s"
        timeout  = "1s"
      }
    }

    update {
      max_parallel     = 1
      min_healthy_time = "1s"
      auto_revert      = true
    }

    task "server" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.api"]
      }

      env {
        CACHE_PORT = var.cache_port
      }

      resources {
        cpu    = 100
        memory = 96
      }
    }
  }
}
