"""Configure and supervise the HAProxy that serves ingress routes and host names."""
