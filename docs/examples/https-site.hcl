# Two web servers at https://www.example.org on every node.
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

      ingress {
        host_names = ["www.example.org"]
      }

      check {
        type     = "http"
        path     = "/"
        interval = "1s"
        timeout  = "1s"
      }
    }

    update {
      min_healthy_time = "1s"
      health_check     = "checks"
    }

    task "httpd" {
      driver = "raw_exec"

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
