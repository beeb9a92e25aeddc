# A service that needs no database, with one instance on each host.
job "stateless" {
  group "web" {
    count = 3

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
      name     = "stateless"
      port     = "http"
      provider = "nomad"

      ingress {
        host_names = ["stateless.example"]
        redirect   = false
      }

      check {
        type     = "tcp"
        interval = "1s"
        timeout  = "5s"
      }
    }

    task "httpd" {
      driver = "exec"

      config {
        command = "/bin/busybox"
        args    = ["httpd", "-f", "-p", "8080", "-h", "local"]
      }

      # Requests take a while, so that some are always in progress.
      template {
        data        = "#!/bin/sh\nsleep 0.3\necho\necho ok\n"
        destination = "local/cgi-bin/index.cgi"
        perms       = "755"
      }

      resources {
        cpu    = 20
        memory = 64
      }
    }

    # Prints the start time and exit code of requests by service name.
    task "caller" {
      driver = "exec"

      config {
        command = "/bin/sh"
        args = ["-c", <<-END
          while sleep 0.3; do
            (started=$(date +%s.%N); timeout 3 busybox wget -qO /dev/null http://stateless:8080/; echo $started $?) &
          done
          END
        ]
      }

      resources {
        cpu    = 20
        memory = 64
      }
    }
  }
}
