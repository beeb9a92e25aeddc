# A service whose CPU and memory can change while it runs.
variable "memory" {
  default = 64
}

job "resizable" {
  group "app" {
    update {
      min_healthy_time = "1s"
    }

    task "app" {
      driver = "exec"

      config {
        command = "/bin/sleep"
        args    = ["1000"]
      }

      resources {
        memory = var.memory
        resize = "in-place"
      }
    }
  }
}
