# A short batch job for a pool whose nodes are created on demand.
job "burst" {
  type      = "batch"
  node_pool = "burst"

  group "work" {
    task "work" {
      driver = "raw_exec"

      config {
        command = "/bin/sleep"
        args    = ["1"]
      }
    }
  }
}
