# The storefront. Every node's proxy balances one port across its instances.

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "web_port" {
  type    = number
  default = 8080
}

variable "api_port" {
  type    = number
  default = 8081
}

job "web" {
  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
  }

  group "web" {
    count = 3

    network {
      port "http" {}
    }

    service {
      name = "web"
      port = "http"

      proxy {
        port = var.web_port
      }

      check {
        type     = "http"
        path     = "/health"
        interval = "1s"
        timeout  = "1s"
      }
    }

    update {
      max_parallel     = 1
      min_healthy_time = "500ms"
      auto_revert      = true
    }

    task "server" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.web"]
      }

      env {
        API_PORT = var.api_port
      }

      resources {
        cpu    = 50
        memory = 64
      }
    }
  }
}
