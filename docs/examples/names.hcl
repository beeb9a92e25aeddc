# Three cluster members with stable DNS names: 0.db.service.nomad and so on.
job "names" {
  group "db" {
    count = 3

    network {
      mode = "bridge"

      port "db" {
        to = 5432
      }
    }

    service {
      name = "db"
      port = "db"
    }

    update {
      min_healthy_time = "1s"
      health_check     = "task_states"
    }

    task "member" {
      driver = "raw_exec"

      config {
        command = "/bin/sleep"
        args    = ["600"]
      }

      resources {
        cpu    = 50
        memory = 32
      }
    }
  }
}
