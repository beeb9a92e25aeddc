# A task whose configuration comes from a variable: nomadpy var set nomad/jobs/rendered color=blue
job "rendered" {
  type = "service"

  group "web" {
    task "show" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo \"$GREETING, the color is $(cat local/color)\"; exec sleep 3600"]
      }

      template {
        destination = "local/color"
        data = <<-EOF
          {{- with nomadVar "nomad/jobs/rendered" }}{{ .color }}{{ end -}}
        EOF
        change_mode = "deploy"

        wait {
          min = "1s"
          max = "10s"
        }
      }

      template {
        destination = "secrets/env"
        env         = true
        data        = "GREETING={{ env \"NOMAD_TASK_NAME\" | toTitle | toJSON }}"
      }

      resources {
        cpu    = 20
        memory = 32
      }
    }
  }
}
