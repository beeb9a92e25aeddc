"""Access control and secrets: ACLs, logins, namespaces, admission policies, variables and keys."""
