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
  meta {
    nomadpy_stack    = "shop"
    nomadpy_job_file = "true"
  }

  group "worker" {
    count = 1

    # This keeps the worker on the volume's node. A container would also mount it.
    volume "shipments" {
      type        = "host"
      source      = "shipments"
      access_mode = "single-node-multi-writer"
    }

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

      secret "shipping" {
        provider = "nomad"
        path     = "nomad/jobs/worker"
      }

      env {
        CACHE_PORT      = var.cache_port
        CARRIER_API_KEY = "${secret.shipping.carrier_api_key}"
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }
  }
}
