"""Settings for outside systems: Consul, Vault, and the identities that tasks present to them."""
