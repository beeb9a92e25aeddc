# A service that scales on CPU usage. It is idle, so it scales down.
job "elastic" {
  group "workers" {
    count = 2

    scaling {
      min = 1
      max = 4

      policy {
        evaluation_interval  = "2s"
        cooldown             = "6s"
        cooldown_on_scale_up = "4s"

        check "cpu" {
          query = "avg_cpu-allocated"

          strategy "target-value" {
            target = 70
          }
        }
      }
    }

    update {
      min_healthy_time = "1s"
      health_check     = "task_states"
    }

    task "work" {
      driver       = "raw_exec"
      kill_timeout = "2s"

      config {
        command = "/bin/sleep"
        args    = ["1000"]
      }

      resources {
        cpu    = 50
        memory = 32
      }
    }
  }
}
