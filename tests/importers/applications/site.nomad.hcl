job "site" {
  update {
    min_healthy_time = "1s"
  }

  group "web" {
    network {
      mode = "bridge"
      port "http" { to = 80 }
    }

    service {
      name = "site"
      port = "http"
      proxy {
        port    = 18006
        publish = true
      }
    }

    task "web" {
      driver       = "docker"
      kill_timeout = "1s"
      config {
        image = "."
      }
      template {
        destination = "secrets/key"
        data        = "{{ with nomadVar `nomad/jobs/site/web` }}{{ .key }}{{ end }}"
      }
    }
  }
}
