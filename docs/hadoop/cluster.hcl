# HDFS and YARN: a NameNode and a ResourceManager on one node, and a DataNode and a NodeManager on each worker.
variable "master_node" {
  description = "The name of the node whose volume holds the file system's metadata."
  type        = string
}

variable "workers" {
  default = 3
}

variable "jars" {
  description = "Where the JAR files of pom.xml are on the nodes."
  default     = "/usr/local/hadoop"
}

variable "java_home" {
  description = "The Java installation that YARN starts containers with."
  default     = "/usr"
}

variable "heap_mb" {
  description = "The heap of each daemon."
  default     = 256
}

variable "container_mb" {
  description = "The memory that each worker offers to YARN's containers."
  default     = 1024
}

locals {
  class_path = "/local/conf:${var.jars}/*"
  daemon_mb  = var.heap_mb + 256
  jvm_options = [
    "-Xmx${var.heap_mb}m",
    "-XX:+UseSerialGC",
    "--add-opens=java.base/java.lang=ALL-UNNAMED",
    "-Djdk.net.hosts.file=/local/conf/hosts",
  ]

  # Hadoop turns an address into a name and back before it listens, which gives loopback on some hosts.
  # With this file, the daemons find no name for the nodes' addresses, and use those as they are.
  hosts = "127.0.0.1 localhost {{ env `attr.unique.hostname` }}\n"

  # The values are templates, in which $master is the master's address and $data this node's directory.
  common = {
    "fs.defaultFS"                  = "hdfs://{{ $master }}:8020"
    "hadoop.tmp.dir"                = "{{ $data }}"
    "yarn.resourcemanager.hostname" = "{{ $master }}"
  }
  master = merge(local.common, {
    "dfs.namenode.http-address"                            = "127.0.0.1:0"
    "dfs.namenode.datanode.registration.ip-hostname-check" = "false"
    "dfs.namenode.avoid.read.stale.datanode"               = "true"
    "dfs.namenode.avoid.write.stale.datanode"              = "true"
    "dfs.permissions.enabled"                              = "false"
    "yarn.resourcemanager.webapp.address"                  = "127.0.0.1:8088"
    "yarn.nm.liveness-monitor.expiry-interval-ms"          = "60000"
    "yarn.scheduler.minimum-allocation-mb"                 = "256"
    "yarn.scheduler.capacity.maximum-am-resource-percent"  = "0.5"
    "yarn.scheduler.capacity.root.queues"                  = "default"
    "yarn.scheduler.capacity.root.default.capacity"        = "100"
  })
  worker = merge(local.common, {
    "dfs.datanode.hostname"               = "{{ env `NOMAD_IP_data` }}"
    "dfs.datanode.address"                = "{{ env `NOMAD_ADDR_data` }}"
    "dfs.datanode.ipc.address"            = "{{ env `NOMAD_ADDR_ipc` }}"
    "dfs.datanode.http.address"           = "127.0.0.1:0"
    "mapreduce.shuffle.port"              = "{{ env `NOMAD_PORT_shuffle` }}"
    "yarn.nodemanager.address"            = "{{ env `NOMAD_ADDR_containers` }}"
    "yarn.nodemanager.localizer.address"  = "127.0.0.1:0"
    "yarn.nodemanager.webapp.address"     = "127.0.0.1:0"
    "yarn.nodemanager.aux-services"       = "mapreduce_shuffle"
    "yarn.nodemanager.log-dirs"           = "/alloc/data/containers"
    "yarn.nodemanager.resource.memory-mb" = "${var.container_mb}"
    "yarn.nodemanager.vmem-check-enabled" = "false"

    # Otherwise, a power cut on all workers empties the files that were written just before it.
    "dfs.datanode.synconclose" = "true"
  })

  xml = { for role, settings in { master = local.master, worker = local.worker } : role => <<-EOF
    {{- $data := printf "/hadoop/%s" (env "node.unique.name") -}}
    {{- $master := or (env "NOMAD_IP_hdfs") "master.invalid" -}}
    %{~if role == "worker"~}
    {{- range nomadService "hadoop-master" }}{{ $master = .Address }}{{ end -}}
    %{~endif~}
    <configuration>
    %{~for name, value in settings~}
      <property><name>${name}</name><value>${value}</value></property>
    %{~endfor~}
    </configuration>
  EOF
  }

  # Each daemon reads the site files that it knows. The JAR files lack HDFS's web pages, whose directories must exist.
  files = { for role, xml in local.xml : role => merge(
    { for name in ["core", "hdfs", "yarn", "mapred"] : "${name}-site.xml" => xml },
    { for name in ["hdfs", "datanode", "static"] : "webapps/${name}/index.html" => "Not installed" },
    { "log4j.properties" = file("log4j.properties"), "hosts" = local.hosts },
  ) }

  daemons = {
    master = {
      namenode        = "org.apache.hadoop.hdfs.server.namenode.NameNode"
      resourcemanager = "org.apache.hadoop.yarn.server.resourcemanager.ResourceManager"
    }
    worker = {
      datanode    = "org.apache.hadoop.hdfs.server.datanode.DataNode"
      nodemanager = "org.apache.hadoop.yarn.server.nodemanager.NodeManager"
    }
  }
}

job "hadoop" {
  group "master" {
    # On another node, the NameNode would start with an empty file system.
    constraint {
      attribute = "${node.unique.name}"
      value     = var.master_node
    }

    volume "hadoop" {
      type   = "host"
      source = "hadoop"
    }

    network {
      port "hdfs" { static = 8020 }
      port "scheduler" { static = 8030 }
      port "tracker" { static = 8031 }
      port "yarn" { static = 8032 }
      port "admin" { static = 8033 }
      port "web" { static = 8088 }
    }

    service {
      name     = "hadoop-master"
      provider = "nomad"
      port     = "hdfs"
    }

    # The checks have their own service, because workers restart whenever hadoop-master changes.
    service {
      name     = "hadoop-master-health"
      provider = "nomad"

      dynamic "check" {
        for_each = ["hdfs", "yarn"]
        content {
          name     = check.value
          type     = "tcp"
          port     = check.value
          interval = "5s"
          timeout  = "5s"
        }
      }
    }

    # The NameNode's own -format fails if the file system exists, so this needs a shell.
    task "format" {
      driver = "exec"

      lifecycle {
        hook = "prestart"
      }

      config {
        command = "/bin/sh"
        args = [
          "-c",
          "test -d \"$0/dfs/name/current\" || exec \"$@\"",
          "/hadoop/${node.unique.name}",
          "${var.java_home}/bin/java", "-Xmx${var.heap_mb}m", "-cp", local.class_path,
          local.daemons.master.namenode, "-format", "-nonInteractive",
        ]
      }

      volume_mount {
        volume      = "hadoop"
        destination = "/hadoop"
      }

      dynamic "template" {
        for_each = local.files.master
        content {
          destination = "local/conf/${template.key}"
          data        = template.value
        }
      }

      resources {
        cpu    = 200
        memory = local.daemon_mb
      }
    }

    dynamic "task" {
      for_each = local.daemons.master
      labels   = [task.key]
      content {
        driver       = "java"
        kill_timeout = "20s"

        config {
          class       = task.value
          class_path  = local.class_path
          jvm_options = local.jvm_options
        }

        volume_mount {
          volume      = "hadoop"
          destination = "/hadoop"
        }

        dynamic "template" {
          for_each = local.files.master
          content {
            destination = "local/conf/${template.key}"
            data        = template.value
          }
        }

        resources {
          cpu    = 200
          memory = local.daemon_mb
        }
      }
    }
  }

  group "worker" {
    count = var.workers

    # With the master up, a worker registers as soon as it listens, so `job run` returns when the cluster can store data.
    depends_on {
      group = "master"
    }

    constraint {
      distinct_hosts = true
    }

    volume "hadoop" {
      type   = "host"
      source = "hadoop"
    }

    network {
      port "data" {}
      port "ipc" {}
      port "containers" {}
      port "shuffle" {}
    }

    service {
      name     = "hadoop-worker"
      provider = "nomad"

      dynamic "check" {
        for_each = ["ipc", "containers"]
        content {
          name     = check.value
          type     = "tcp"
          port     = check.value
          interval = "5s"
          timeout  = "5s"
        }
      }
    }

    # Workers keep trying while there is no master, and restart when its address is registered.
    restart {
      attempts = 5
      delay    = "5s"
      mode     = "delay"
    }

    dynamic "task" {
      for_each = local.daemons.worker
      labels   = [task.key]
      content {
        driver       = "java"
        kill_timeout = "20s"

        config {
          class       = task.value
          class_path  = local.class_path
          jvm_options = local.jvm_options
        }

        env {
          JAVA_HOME = var.java_home
        }

        volume_mount {
          volume      = "hadoop"
          destination = "/hadoop"
        }

        dynamic "template" {
          for_each = local.files.worker
          content {
            destination = "local/conf/${template.key}"
            data        = template.value
          }
        }

        # YARN's containers are processes of the NodeManager's task.
        resources {
          cpu    = task.key == "nodemanager" ? 1000 : 200
          memory = local.daemon_mb + (task.key == "nodemanager" ? var.container_mb : 0)
        }
      }
    }
  }
}
