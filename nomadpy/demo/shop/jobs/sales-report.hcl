# Summarizes sales every minute.

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "api_port" {
  type    = number
  default = 8081
}

job "sales-report" {
  type = "batch"

  periodic {
    crons            = ["* * * * *"]
    prohibit_overlap = true
  }

  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
  }

  group "report" {
    restart {
      attempts = 0
      mode     = "fail"
    }

    reschedule {
      attempts = 0
    }

    task "report" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.sales_report"]
      }

      env {
        API_PORT = var.api_port
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }
  }
}
