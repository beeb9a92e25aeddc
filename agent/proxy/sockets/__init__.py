"""The proxy's use of Linux socket features: other network namespaces, transparent connections and TCP state."""
