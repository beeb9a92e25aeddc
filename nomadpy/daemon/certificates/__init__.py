"""Keep a running agent's certificates and trust bundle current."""
