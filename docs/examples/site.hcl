# A registered web service with a health check.
job "site" {
  type = "service"

  group "web" {
    count = 2

    network {
      port "http" {}
    }

    service {
      name = "site"
      port = "http"
      tags = ["v1"]

      check {
        type     = "http"
        path     = "/"
        interval = "5s"
        timeout  = "2s"

        check_restart {
          limit = 3
          grace = "30s"
        }
      }
    }

    update {
      min_healthy_time = "2s"
      health_check     = "checks"
    }

    task "httpd" {
      driver         = "raw_exec"
      shutdown_delay = "1s"

      config {
        command = "/usr/bin/env"
        args    = ["python3", "-m", "http.server", "${NOMAD_PORT_http}"]
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }
  }
}
