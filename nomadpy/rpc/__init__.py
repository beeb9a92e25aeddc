"""RPC between agents: framing, mutual TLS, calls and streams."""
