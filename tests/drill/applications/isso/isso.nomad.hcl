variable "image" {
  type = string
}

job "isso" {
  datacenters = ["*"]
  type        = "service"

  update {
    max_parallel     = 1
    min_healthy_time = "10s"
    healthy_deadline = "2m"
    auto_revert      = true
  }

  group "isso" {
    network {
      port "http" {
        to = 8080
      }
    }

    volume "db" {
      type   = "host"
      source = "isso"
    }

    service {
      name     = "isso"
      provider = "nomad"
      port     = "http"

      ingress {
        host_names = ["isso.example"]
      }

      check {
        type     = "http"
        path     = "/info"
        interval = "10s"
        timeout  = "2s"
      }
    }

    task "isso" {
      driver = "docker"

      config {
        image   = var.image
        ports   = ["http"]
        volumes = ["local/isso.cfg:/config/isso.cfg:ro"]
      }

      volume_mount {
        volume      = "db"
        destination = "/db"
      }

      template {
        destination = "local/isso.cfg"
        data        = <<-EOT
          [general]
          dbpath = /db/comments.db
          host = http://localhost/
          max-age = 15m

          [server]
          listen = http://0.0.0.0:{{ env "NOMAD_PORT_http" }}

          [guard]
          enabled = false

          [admin]
          enabled = true
          password = {{ with nomadVar "nomad/jobs/isso" }}{{ .password }}{{ end }}
        EOT
      }

      resources {
        cpu    = 200
        memory = 128
      }
    }
  }
}
