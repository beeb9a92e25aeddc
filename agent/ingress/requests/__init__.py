"""Request figures and request search, from HAProxy's access log."""
