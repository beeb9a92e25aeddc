/** Starter job files. A test validates each one. */
export const EXAMPLES: [string, string][] = [
  [
    "Service",
    `job "web" {
  group "web" {
    count = 2

    network {
      port "http" {
        to = 8080
      }
    }

    service {
      name     = "web"
      port     = "http"
      provider = "nomad"

      check {
        type     = "http"
        path     = "/"
        interval = "10s"
        timeout  = "2s"
      }
    }

    task "server" {
      driver = "docker"

      config {
        image = "busybox:1"
        args  = ["sh", "-c", "echo Hello > /tmp/index.html && exec httpd -f -p 8080 -h /tmp"]
        ports = ["http"]
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }
  }
}
`,
  ],
  [
    "Batch",
    `job "report" {
  type = "batch"

  group "report" {
    task "write" {
      driver = "exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo done > $NOMAD_ALLOC_DIR/data/report.txt"]
      }
    }
  }
}
`,
  ],
  [
    "Scheduled",
    `job "nightly" {
  type = "batch"

  periodic {
    crons            = ["0 3 * * *"]
    time_zone        = "UTC"
    prohibit_overlap = true
  }

  group "nightly" {
    task "clean" {
      driver = "exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "date"]
      }
    }
  }
}
`,
  ],
  [
    "On each node",
    `job "watcher" {
  type = "system"

  group "watcher" {
    task "watch" {
      driver = "exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "while true; do uptime; sleep 60; done"]
      }
    }
  }
}
`,
  ],
  ["Empty", ""],
];
