# Fulfills the orders in the queue.

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "cache_port" {
  type    = number
  default = 8082
}

job "worker" {
  group "worker" {
    count = 1

    update {
      max_parallel     = 1
      min_healthy_time = "1s"
      auto_revert      = true
    }

    task "fulfill" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.worker"]
      }

      env {
        CACHE_PORT = var.cache_port
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }
  }
}
