# A web page rendered from a template, with a backend found through service discovery.
job "shop" {
  group "stock" {
    network {
      mode = "bridge"

      port "http" {
        to = 8000
      }
    }

    service {
      name = "stock"
      port = "http"

      check {
        type     = "http"
        path     = "/pieces"
        interval = "2s"
        timeout  = "1s"
      }
    }

    task "serve" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo 12 > local/pieces; exec python3 -m http.server -d local ${NOMAD_PORT_http}"]
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }
  }

  group "page" {
    network {
      mode = "bridge"

      port "http" {
        to = 8000
      }
    }

    service {
      name = "shop"
      port = "http"

      check {
        type     = "http"
        path     = "/"
        interval = "2s"
        timeout  = "1s"
      }
    }

    # Runs to completion before the other tasks start.
    task "prepare" {
      driver = "raw_exec"

      lifecycle {
        hook = "prestart"
      }

      config {
        command = "/bin/sh"
        args    = ["-c", "date > ${NOMAD_ALLOC_DIR}/data/opened"]
      }

      resources {
        cpu    = 50
        memory = 32
      }
    }

    task "web" {
      driver = "raw_exec"

      artifact {
        source      = "http://127.0.0.1:8765/counter.hcl"
        destination = "local/site/downloads"
      }

      template {
        destination = "local/site/index.html"
        change_mode = "noop"

        data = <<-EOT
          <h1>{{ with nomadVar "nomad/jobs/shop" }}{{ .title }}{{ end }}</h1>
          {{- range nomadService "stock" }}
          <p>Stock: <a href="http://{{ .Address }}:{{ .Port }}/pieces">{{ .Address }}:{{ .Port }}</a></p>
          {{- end }}
        EOT
      }

      config {
        command = "/usr/bin/env"
        args    = ["python3", "-m", "http.server", "-d", "local/site", "${NOMAD_PORT_http}"]
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }

    # A sidecar that runs as long as the web server does.
    task "visitors" {
      driver = "raw_exec"

      lifecycle {
        hook    = "poststart"
        sidecar = true
      }

      config {
        command = "/bin/sh"
        args    = ["-c", "exec tail -F ${NOMAD_ALLOC_DIR}/logs/web.stderr.0"]
      }

      resources {
        cpu    = 50
        memory = 32
      }
    }
  }
}
