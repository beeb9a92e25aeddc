# Overrides for the built-in dev agent, which is a server and a client on loopback.
#
#   nomadpy agent -dev -config config/dev.hcl

name = "dev"

ports {
  http = 4646
  rpc  = 4647
}

client {
  meta {
    rack = "r1"
  }

  options {
    "example.option" = "1"
  }
}
