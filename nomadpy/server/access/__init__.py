"""Who may do what: root keys, identities, ACLs, encrypted variables and namespaces."""
