# An oversized service with right-sizing recommendations enabled.
job "roomy" {
  group "app" {
    update {
      min_healthy_time = "1s"
      health_check     = "task_states"
    }

    task "app" {
      driver = "raw_exec"

      config {
        command = "/bin/sleep"
        args    = ["1000"]
      }

      resources {
        cpu    = 500
        memory = 256
      }

      scaling "cpu" {
        min = 20
        max = 2000

        policy {
          check "p90" {
            strategy "app-sizing-percentile" {
              percentile = 90
            }
          }
        }
      }

      scaling "mem" {
        min = 32
        max = 512
      }
    }
  }
}
