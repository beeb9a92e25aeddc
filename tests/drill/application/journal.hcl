# An exec task with a single-writer volume. Unlike a container, it has its mounts in the agent's data directory.
job "journal" {
  group "journal" {
    update {
      min_healthy_time = "1s"
    }

    volume "data" {
      type        = "host"
      source      = "journal"
      access_mode = "single-node-single-writer"
    }

    task "writer" {
      driver = "exec"

      volume_mount {
        volume      = "data"
        destination = "/data"
      }

      config {
        command = "/bin/sh"
        args    = ["-c", "trap exit TERM; cd /data; while echo $NOMAD_ALLOC_ID >>journal.log; do sleep 1; done"]
      }
    }
  }
}
