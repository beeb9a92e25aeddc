# Holds cached products, the order queue and sales counters in memory.

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "cache_port" {
  type    = number
  default = 8082
}

job "cache" {
  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
  }

  group "cache" {
    count = 1

    network {
      port "http" {}
    }

    service {
      name = "cache"
      port = "http"

      proxy {
        port = var.cache_port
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

    task "store" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.cache"]
      }

      resources {
        cpu    = 50
        memory = 128
      }
    }
  }
}
