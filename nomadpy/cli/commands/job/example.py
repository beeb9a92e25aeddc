"""The example job files for `job init`. Their tasks run host commands, so they need no image registry."""

SHORT = """\
job "example" {
  # Consider an allocation healthy after 1 second. The default is 10 seconds.
  update {
    min_healthy_time = "1s"
  }

  group "counters" {
    count = 2

    task "count" {
      driver = "exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "i=0; while true; do i=$((i+1)); echo tick $i; sleep 1; done"]
      }
    }
  }
}
"""

LONG = """\
# Override variables at run time: nomadpy job run -var greeting=hi example.nomad.hcl
variable "greeting" {
  type        = string
  default     = "hello"
  description = "The first message that each instance prints."
}

job "example" {
  # A service job runs until stopped, a batch job runs to completion, and a system job runs on every node.
  type = "service"

  # The datacenters that can run the job. "*" matches all of them.
  datacenters = ["*"]

  # Limit which nodes can run the job. To see a node's attributes: nomadpy node status -verbose NODE
  constraint {
    attribute = "${attr.kernel.name}"
    value     = "linux"
  }

  # Update one instance at a time, waiting for each new one to become healthy.
  update {
    max_parallel     = 1
    min_healthy_time = "1s"
    health_check     = "task_states"
  }

  # All tasks in a group run together on the same node.
  group "counters" {
    # The number of instances to run.
    count = 2

    # A server needs a port, which it gets as NOMAD_PORT_http. For a fixed port, set `static = 8080`.
    # network {
    #   port "http" {}
    # }

    # If a task exits, restart it on the same node, up to 3 times in 10 minutes.
    restart {
      attempts = 3
      interval = "10m"
      delay    = "5s"
      mode     = "fail"
    }

    task "count" {
      # exec runs a host program in a sandbox, and raw_exec runs it without one.
      # To run a container, use docker: config { image = "busybox:1" }
      driver = "exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo $GREETING; while sleep 1; do echo tick; done"]
      }

      # References that start with NOMAD_, node, attr, meta, or env are resolved on the client.
      env {
        GREETING = "${var.greeting} from ${NOMAD_ALLOC_NAME}"
      }

      # CPU in MHz and memory in MiB.
      resources {
        cpu    = 50
        memory = 32
      }
    }
  }
}
"""
