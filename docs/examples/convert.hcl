# Runs one dispatch per customer at a time, and queues the rest.
job "convert" {
  type = "batch"

  parameterized {
    meta_required   = ["customer"]
    max_running     = 1
    concurrency_key = "customer"
  }

  group "convert" {
    task "convert" {
      driver = "raw_exec"

      config {
        command = "/bin/sleep"
        args    = ["2"]
      }

      resources {
        cpu    = 50
        memory = 32
      }
    }
  }
}
