"""Single sign-on: claim mapping, identity provider keys and the OIDC flow."""
