# One node's storage for HDFS and YARN. Each `nomadpy volume create` chooses a node that does not have it yet.
name      = "hadoop"
type      = "host"
plugin_id = "mkdir"

capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}

# The tasks run as nobody.
parameters {
  uid = "65534"
}
