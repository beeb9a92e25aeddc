"""Install, upgrade and uninstall nomadpy on hosts, over SSH."""
