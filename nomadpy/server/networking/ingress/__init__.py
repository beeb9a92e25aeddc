"""The ingress route table, built from `ingress` blocks and from Traefik and Fabio tags."""
