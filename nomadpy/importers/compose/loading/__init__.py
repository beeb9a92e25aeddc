"""Turn the text of Compose files into one document: variables, quoting, merging, and derived services."""
