# Simulates visitors. Raise REQUESTS_PER_SECOND to see the charts move.

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "web_port" {
  type    = number
  default = 8080
}

job "loadgen" {
  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
  }

  group "loadgen" {
    count = 1

    update {
      max_parallel     = 1
      min_healthy_time = "1s"
      auto_revert      = true
    }

    task "visitors" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.loadgen"]
      }

      env {
        WEB_PORT            = var.web_port
        REQUESTS_PER_SECOND = 2
      }

      resources {
        cpu    = 30
        memory = 48
      }
    }
  }
}
