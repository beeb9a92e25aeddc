# A web service on every node, at the node's own address.
job "hello" {
  type = "system"

  group "web" {
    task "server" {
      driver = "raw_exec"

      env {
        AGENT = "${attr.unique.advertise.address}"
      }

      config {
        command = "/bin/sh"
        args    = ["-c", "exec python3 -m http.server -d local -b $(echo $AGENT | cut -d: -f1) 8098"]
      }

      resources {
        cpu    = 50
        memory = 64
      }
    }
  }
}
