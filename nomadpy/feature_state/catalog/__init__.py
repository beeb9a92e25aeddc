"""The state behind Consul's view of the service catalog: name claims, external services, nodes and checks."""
