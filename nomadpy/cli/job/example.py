"""The job files that `job init` writes. They need no registry: their tasks run commands of the node."""

SHORT = """\
job "example" {
  # Healthy after a second; 10 seconds without this line.
  update {
    min_healthy_time = "1s"
  }

  group "counters" {
    count = 2

    task "count" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "i=0; while true; do i=$((i+1)); echo tick $i; sleep 1; done"]
      }
    }
  }
}
"""

LONG = """\
# Values that change between runs: nomadpy job run -var greeting=hi example.nomad.hcl
variable "greeting" {
  type        = string
  default     = "hello"
  description = "What each instance says first."
}

job "example" {
  # service: runs until it is stopped. batch: runs to its end. system: one instance on every node.
  type = "service"

  # The datacenters that may run the job; "*" is any.
  datacenters = ["*"]

  # Where it may run. Nodes show their attributes with: nomadpy node status -verbose NODE
  constraint {
    attribute = "${attr.kernel.name}"
    value     = "linux"
  }

  # A change replaces one instance at a time, and waits until the new one has run for a while.
  update {
    max_parallel     = 1
    min_healthy_time = "1s"
    health_check     = "task_states"
  }

  # The tasks of a group run together on one node.
  group "counters" {
    # How many instances of the group.
    count = 2

    # A free port of the node, in NOMAD_PORT_http. With `static = 8080` it is always this one.
    network {
      port "http" {}
    }

    # A task that ends is started again on its node, here up to 3 times in 10 minutes.
    restart {
      attempts = 3
      interval = "10m"
      delay    = "5s"
      mode     = "fail"
    }

    task "count" {
      # raw_exec runs a command of the node. docker runs an image: config { image = "busybox:1" }
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo $GREETING, port $NOMAD_PORT_http; while sleep 1; do echo tick; done"]
      }

      # References that begin with NOMAD_, node, attr, meta or env are filled in on the node.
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
