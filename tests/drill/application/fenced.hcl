# A fenced database, and a task for each of the other drivers. All of them ignore their kill signal.
job "fenced" {
  group "db" {
    disconnect {
      stop_on_client_after = "45s"
    }

    update {
      min_healthy_time = "1s"
    }

    network {
      port "db" {
        static = 5432
      }
    }

    volume "data" {
      type   = "host"
      source = "fenced"
    }

    task "db" {
      driver = "docker"
      user   = "postgres"

      volume_mount {
        volume      = "data"
        destination = "/data"
      }

      config {
        image   = "ledger-base:local"
        ports   = ["db"]
        command = "sh"
        args = ["-c", <<-EOF
          [ -d /data/pg ] || { initdb /data/pg && echo 'host all all all trust' >>/data/pg/pg_hba.conf; }
          rm -f /data/pg/postmaster.pid
          trap '' TERM
          postgres -D /data/pg -h '*' -k /tmp -c jit=off &
          wait
        EOF
        ]
      }

      # A copy of a frozen server's files is consistent.
      action "before-backup" {
        command = "sh"
        args    = ["-c", "kill -STOP $(pidof postgres); kill -STOP $(pidof postgres)"]
      }

      action "after-backup" {
        command = "sh"
        args    = ["-c", "kill -CONT $(pidof postgres); true"]
      }
    }

    dynamic "task" {
      for_each = ["exec", "raw_exec"]
      labels   = [task.value]

      content {
        driver = task.value

        config {
          command = "/bin/sh"
          args    = ["-c", "trap '' INT TERM; setsid sleep 86399 & wait"]
        }
      }
    }
  }
}
