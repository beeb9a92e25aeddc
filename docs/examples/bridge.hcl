# Two tasks in a bridge network. One sends requests to the other over their shared loopback interface.
job "bridge" {
  datacenters = ["dc1"]

  group "pair" {
    network {
      mode     = "bridge"
      hostname = "pair-${NOMAD_ALLOC_INDEX}"

      port "http" {
        to = 8000 # The port that the task listens on. The host port is dynamic.
      }

      dns {
        servers  = ["192.0.2.53"]
        searches = ["lab.example"]
      }
    }

    update {
      min_healthy_time = "1s"
      health_check     = "task_states"
    }

    task "web" {
      driver = "raw_exec"
      config {
        command = "python3"
        args    = ["-m", "http.server", "8000", "--directory", "${NOMAD_ALLOC_DIR}/data"]
      }
    }

    task "client" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "hostname > $NOMAD_ALLOC_DIR/data/name; until python3 -c 'import urllib.request as u; print(u.urlopen(\"http://127.0.0.1:8000/name\").read())'; do sleep 1; done; sleep 3600"]
      }
    }
  }
}
