ingress:
  host: kinto.example
storageBackend: kinto.core.storage.postgresql
