"""Parse jobs written in JSON or YAML."""
