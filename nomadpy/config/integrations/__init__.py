"""Settings for outside systems: ACME, Consul, Vault, and the identities that tasks present to them."""
