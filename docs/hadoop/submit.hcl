# Runs one Hadoop client per dispatch. The meta value "command" is a class and its arguments; the payload is a JAR file.
variable "master_node" {
  description = "The master's node. Clients run there, so that losing a worker does not fail them."
  type        = string
}

variable "jars" {
  description = "Where the JAR files of pom.xml are on the nodes."
  default     = "/usr/local/hadoop"
}

locals {
  # Small defaults, which an application overrides with -D.
  settings = {
    "fs.defaultFS"                                = "hdfs://{{ .Address }}:{{ .Port }}"
    "yarn.resourcemanager.hostname"               = "{{ .Address }}"
    "mapreduce.framework.name"                    = "yarn"
    "mapreduce.application.classpath"             = "${var.jars}/*"
    "mapreduce.map.memory.mb"                     = "512"
    "mapreduce.reduce.memory.mb"                  = "512"
    "mapreduce.job.heap.memory-mb.ratio"          = "0.5"
    "mapreduce.task.io.sort.mb"                   = "32"
    "yarn.app.mapreduce.am.resource.mb"           = "512"
    "yarn.app.mapreduce.am.command-opts"          = "-Xmx256m"
    "yarn.client.nodemanager-connect.max-wait-ms" = "20000"

    # With three workers, there is no spare DataNode to replace one that fails during a write.
    "dfs.client.block.write.replace-datanode-on-failure.best-effort" = "true"
  }

  xml = <<-EOF
    <configuration>
    {{- range nomadService "hadoop-master" }}
    %{~for name, value in local.settings~}
      <property><name>${name}</name><value>${value}</value></property>
    %{~endfor~}
    {{- else }}The job "hadoop" is not running, so this file is left invalid.<
    {{- end }}
    </configuration>
  EOF
}

job "hadoop-submit" {
  type = "batch"

  parameterized {
    meta_required = ["command"]
  }

  group "client" {
    constraint {
      attribute = "${node.unique.name}"
      value     = var.master_node
    }

    restart {
      attempts = 0
    }

    reschedule {
      attempts = 0
    }

    task "client" {
      driver = "java"

      config {
        # The JVM reads the class and its arguments from this file.
        class       = "@/local/command"
        class_path  = "/local/conf:/local/app.jar:${var.jars}/*"
        jvm_options = ["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
      }

      # With dynamic users, each client would have another home directory in HDFS, where relative paths start.
      env {
        HADOOP_USER_NAME = "nobody"
      }

      dispatch_payload {
        file = "app.jar"
      }

      template {
        destination = "local/command"
        data        = "{{ env `NOMAD_META_command` }}"
      }

      template {
        destination = "local/conf/log4j.properties"
        data        = file("log4j.properties")
      }

      dynamic "template" {
        for_each = ["core", "hdfs", "yarn", "mapred"]
        content {
          destination = "local/conf/${template.value}-site.xml"
          data        = local.xml
          change_mode = "noop"
        }
      }

      resources {
        cpu    = 200
        memory = 384
      }
    }
  }
}
