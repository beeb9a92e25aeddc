# Each dispatch runs the driver of one application. Its payload is the Python program.
variable "spark_home" {
  description = "Where Spark is installed on the nodes."
  default     = "/usr/local/spark"
}

variable "driver" {
  default = "exec"
}

job "spark-submit" {
  type = "batch"

  parameterized {
    payload       = "optional"
    meta_optional = ["app", "args", "options"]

    # Drivers must leave room for workers.
    max_running = 4
  }

  depends_on {
    job     = "spark"
    service = "spark-master"
  }

  group "driver" {
    network {
      port "rpc" {}
      port "blocks" {}
    }

    restart {
      attempts = 0
      mode     = "fail"
    }

    task "driver" {
      driver = var.driver

      # The shell splits options and arguments on whitespace; -f leaves patterns to Spark.
      config {
        command = "/bin/sh"
        args    = ["-f", "${NOMAD_TASK_DIR}/submit.sh"]
      }

      dispatch_payload {
        file = "app.py"
      }

      env {
        SPARK_HOME       = var.spark_home
        SPARK_CONF_DIR   = "${NOMAD_SECRETS_DIR}"
        SPARK_LOCAL_DIRS = "${NOMAD_TASK_DIR}"
        SPARK_LOCAL_IP   = "${NOMAD_IP_rpc}"
      }

      template {
        destination = "local/submit.sh"
        data = <<-EOF
          app=$NOMAD_META_app
          [ -n "$app" ] || app=$NOMAD_TASK_DIR/app.py
          exec "$SPARK_HOME/bin/spark-submit" $NOMAD_META_options "$app" $NOMAD_META_args
        EOF
      }

      # When the master moves, the application starts again with the new one.
      template {
        destination = "secrets/spark-defaults.conf"
        data = <<-EOF
          spark.master spark://{{ range nomadService 1 "spark" "spark-master" }}{{ .Address }}:{{ .Port }}{{ end }}
          spark.authenticate true
          spark.authenticate.secret {{ with nomadVar "nomad/jobs/spark-submit" }}{{ .secret }}{{ end }}
          spark.network.crypto.enabled true
          spark.driver.host {{ env "NOMAD_IP_rpc" }}
          spark.driver.port {{ env "NOMAD_PORT_rpc" }}
          spark.driver.blockManager.port {{ env "NOMAD_PORT_blocks" }}
          spark.executor.cores 1
          spark.dynamicAllocation.enabled true
          spark.dynamicAllocation.shuffleTracking.enabled true
          spark.jars.ivy {{ env "NOMAD_TASK_DIR" }}/ivy
          spark.ui.enabled false
          # Isolated workers of one node cannot read each other's files.
          spark.shuffle.readHostLocalDisk false
        EOF
      }

      resources {
        cpu    = 500
        memory = 1536
      }
    }
  }
}
