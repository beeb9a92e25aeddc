# Two web servers behind port 8080 on every node.
job "proxied" {
  type = "service"

  group "web" {
    count = 2

    network {
      port "http" {}
    }

    service {
      name = "proxied"
      port = "http"

      proxy {
        port = 8080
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
