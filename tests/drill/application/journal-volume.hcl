type      = "host"
name      = "journal"
plugin_id = "mkdir"

constraint {
  attribute = "${node.unique.name}"
  value     = "storage"
}

parameters {
  uid = 65534
}

capability {
  access_mode     = "single-node-single-writer"
  attachment_mode = "file-system"
}
