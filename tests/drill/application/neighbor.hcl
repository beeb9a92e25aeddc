# Another team's job. It can reach the public site, but not the instances behind it.
variable "node" {}
variable "db" {}
variable "web" {}

job "neighbor" {
  type      = "batch"
  namespace = "neighbor"

  reschedule {
    attempts = 0
  }

  group "connect" {
    network {
      mode = "bridge"
    }

    restart {
      attempts = 0
    }

    task "probe" {
      driver = "exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "busybox nc -w 10 ${var.node} 443 -e true && ! busybox nc -w 3 ${var.db} 5432 -e true"]
      }
    }
  }

  group "download" {
    network {
      mode = "bridge"
    }

    restart {
      attempts = 0
    }

    task "probe" {
      driver = "exec"

      artifact {
        source = "http://${var.web}:8080/cgi-bin/ledger"
      }

      config {
        command = "/bin/true"
      }
    }
  }
}
