# The app of docs/tutorial/web-app.md. It counts its visitors in PostgreSQL, and serves HTTPS.
job "web" {
  group "web" {
    count = 2

    update {
      healthy_deadline  = "1m"
      progress_deadline = "2m"
      auto_revert       = true
    }

    network {
      port "https" {}
    }

    service {
      name = "web"
      port = "https"

      check {
        type            = "http"
        protocol        = "https"
        tls_skip_verify = true
        path            = "/health"
        interval        = "5s"
        timeout         = "2s"
      }

      proxy {
        host_names = ["shop.example.org"]
        publish    = true
      }
    }

    task "app" {
      driver = "exec"

      secret "db" {
        provider    = "nomad"
        path        = "shop/db"
        change_mode = "deploy"
      }

      env {
        PGHOST     = "127.0.0.1"
        PGPORT     = "6432"
        PGUSER     = "postgres"
        PGPASSWORD = "${secret.db.password}"
      }

      template {
        destination = "secrets/tls.pem"
        change_mode = "deploy"
        data        = "{{ with nomadVar \"nomad/jobs/web\" }}{{ .cert }}{{ .key }}{{ end }}"
      }

      template {
        destination = "local/app.py"
        data = <<-END
          import os, ssl, subprocess
          from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

          VISIT = "insert into visits default values; select count(*) from visits"

          class Handler(BaseHTTPRequestHandler):
              def do_GET(self):
                  body = b"ok"
                  if self.path != "/health":
                      count = subprocess.check_output(["psql", "-qAtc", VISIT]).strip()
                      body = b"You are visitor " + count + b".\n"
                  self.send_response(200)
                  self.send_header("Content-Length", len(body))
                  self.end_headers()
                  self.wfile.write(body)

          server = ThreadingHTTPServer(("", int(os.environ["NOMAD_PORT_https"])), Handler)
          tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
          tls.load_cert_chain("/secrets/tls.pem")
          server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
          server.serve_forever()
        END
      }

      config {
        command = "python3"
        args    = ["/local/app.py"]
      }
    }
  }
}
