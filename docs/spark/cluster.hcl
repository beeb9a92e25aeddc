# A standalone Spark cluster: one master, and as many workers as its applications keep busy.
variable "spark_home" {
  description = "Where Spark is installed on the nodes."
  default     = "/usr/local/spark"
}

variable "driver" {
  default = "exec"
}

variable "max_workers" {
  default = 10
}

variable "idle_seconds" {
  description = "How long a worker stays after it was last needed."
  default     = 60
}

locals {
  settings = <<-EOF
    spark.authenticate true
    spark.authenticate.secret {{ with nomadVar "nomad/jobs/spark" }}{{ .secret }}{{ end }}
    spark.network.crypto.enabled true
    spark.master.rest.enabled false
    spark.ui.killEnabled false
    spark.worker.cleanup.enabled true
  EOF
}

job "spark" {
  # A deployment would delay the next scaling step.
  update {
    max_parallel = 0
  }

  group "master" {
    network {
      port "rpc" {}
      port "web" {}
    }

    service {
      name     = "spark-master"
      provider = "nomad"
      port     = "rpc"

      check {
        type     = "tcp"
        interval = "10s"
        timeout  = "2s"
      }
    }

    task "master" {
      driver = var.driver

      config {
        command = "${var.spark_home}/bin/spark-class"
        args = [
          "org.apache.spark.deploy.master.Master",
          "--host", "${NOMAD_IP_rpc}",
          "--port", "${NOMAD_PORT_rpc}",
          "--webui-port", "${NOMAD_PORT_web}",
        ]
      }

      env {
        SPARK_HOME          = var.spark_home
        SPARK_CONF_DIR      = "${NOMAD_SECRETS_DIR}"
        SPARK_DAEMON_MEMORY = "256m"

        # Spark's web pages have no login, so they listen on loopback.
        SPARK_LOCAL_IP = "127.0.0.1"
      }

      template {
        destination = "secrets/spark-defaults.conf"
        data        = local.settings
      }

      resources {
        cpu    = 200
        memory = 512
      }
    }

    task "scaler" {
      driver      = var.driver
      kill_signal = "SIGTERM"

      config {
        command = "python3"
        args    = ["-u", "${NOMAD_TASK_DIR}/scaler.py", "${var.max_workers}", "${var.idle_seconds}"]
      }

      identity {
        env = true
      }

      template {
        destination = "local/scaler.py"
        data        = file("scaler.py")
      }

      resources {
        cpu    = 20
        memory = 64
      }
    }
  }

  group "worker" {
    count = 0

    scaling {
      min = 0
      max = var.max_workers
    }

    spread {
      attribute = "${node.unique.id}"
    }

    network {
      port "rpc" {}
      port "web" {}
    }

    ephemeral_disk {
      size = 2048
    }

    # The scaler finds a worker's index here.
    service {
      name     = "spark-worker"
      provider = "nomad"
      port     = "rpc"
      tags     = ["${NOMAD_ALLOC_INDEX}"]
    }

    task "worker" {
      driver = var.driver

      config {
        command = "${var.spark_home}/bin/spark-class"
        args = [
          "org.apache.spark.deploy.worker.Worker",
          "--host", "${NOMAD_IP_rpc}",
          "--port", "${NOMAD_PORT_rpc}",
          "--webui-port", "${NOMAD_PORT_web}",
          "--work-dir", "${NOMAD_TASK_DIR}/work",
          "--cores", "1",
          "--memory", "1g",
          "${MASTER}",
        ]
      }

      env {
        SPARK_HOME          = var.spark_home
        SPARK_CONF_DIR      = "${NOMAD_SECRETS_DIR}"
        SPARK_DAEMON_MEMORY = "256m"
        SPARK_LOCAL_DIRS    = "${NOMAD_TASK_DIR}"
        SPARK_LOCAL_IP      = "127.0.0.1"
      }

      template {
        destination = "secrets/spark-defaults.conf"
        data        = local.settings
      }

      # When the master moves, the worker restarts with its new address.
      template {
        destination = "local/master.env"
        env         = true
        data        = "MASTER={{ range nomadService 1 \"spark\" \"spark-master\" }}spark://{{ .Address }}:{{ .Port }}{{ end }}"
      }

      # The worker, one executor of 1 GiB, and its Python.
      resources {
        cpu    = 1000
        memory = 2048
      }
    }
  }
}
