# A static site that can run on any two hosts.
variable "release" {
  default = "1"
}

job "pages" {
  group "web" {
    count = 2

    constraint {
      distinct_hosts = true
    }

    update {
      min_healthy_time = "1s"
    }

    shutdown_delay = "2s"

    network {
      mode = "bridge"

      port "http" {
        to = 8080
      }
    }

    service {
      name     = "pages"
      port     = "http"
      provider = "nomad"

      ingress {
        host_names = ["pages.example"]
        redirect   = false
      }

      check {
        type     = "tcp"
        interval = "5s"
        timeout  = "5s"
      }
    }

    task "httpd" {
      driver = "exec"

      config {
        command = "/bin/busybox"
        args    = ["httpd", "-f", "-p", "8080", "-h", "local"]
      }

      template {
        data        = var.release
        destination = "local/index.html"
      }

      resources {
        cpu    = 20
        memory = 64
      }
    }
  }
}
