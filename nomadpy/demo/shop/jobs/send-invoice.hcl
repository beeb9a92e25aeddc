# Runs on demand: nomadpy job dispatch -meta email=ada@example.com send-invoice

variable "python" {
  description = "An interpreter that has nomadpy installed"
  default     = "python3"
}

variable "api_port" {
  type    = number
  default = 8081
}

job "send-invoice" {
  type = "batch"

  parameterized {
    payload       = "forbidden"
    meta_required = ["email"]
    meta_optional = ["sku"]
  }

  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
    sku              = "espresso-beans"
  }

  group "invoice" {
    restart {
      attempts = 0
      mode     = "fail"
    }

    reschedule {
      attempts = 0
    }

    task "send" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = var.python
        args    = ["-m", "nomadpy.demo.shop.send_invoice"]
      }

      env {
        API_PORT      = var.api_port
        INVOICE_EMAIL = "${NOMAD_META_email}"
        INVOICE_SKU   = "${NOMAD_META_sku}"
      }

      resources {
        cpu    = 50
        memory = 64
      }
    }
  }
}
