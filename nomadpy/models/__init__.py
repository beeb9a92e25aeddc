"""Wire structs with the names, types and null rules of Nomad's JSON, grouped by subject."""
