# Downloads a file and prints its first line.
job "fetched" {
  type = "batch"

  group "reader" {
    task "read" {
      driver = "raw_exec"

      artifact {
        source      = "http://127.0.0.1:8765/counter.hcl"
        destination = "local/jobs"
      }

      config {
        command = "/usr/bin/head"
        args    = ["-n1", "local/jobs/counter.hcl"]
      }

      resources {
        cpu    = 100
        memory = 32
      }
    }
  }
}
