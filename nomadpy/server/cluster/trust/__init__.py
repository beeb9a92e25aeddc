"""Agent certificates: joining with a token, renewal, revocation and CA rotation."""
