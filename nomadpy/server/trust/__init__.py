"""Certificate revocation and CA rotation on the servers."""
