# An exec task that logs 8 KB for each request, so it blocks soon after its supervisor stops reading.
job "talker" {
  group "talker" {
    network {
      port "http" {}
    }

    service {
      name     = "talker"
      provider = "nomad"
      port     = "http"
      tags     = ["traefik.enable=true", "traefik.http.routers.talker.rule=Host(`talker.example`)"]
    }

    task "talker" {
      driver = "exec"

      config {
        command = "/bin/busybox"
        args    = ["httpd", "-f", "-p", "${NOMAD_PORT_http}", "-h", "/local"]
      }

      env {
        CHECK = "seq 2000 >&2"
      }

      template {
        destination = "local/cgi-bin/check"
        perms       = "755"
        data        = file("check.sh")
      }
    }
  }
}
