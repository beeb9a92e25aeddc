image: ""
password: ""
replicaCount: 2
storageBackend: kinto.core.storage.memory
ingress:
  host: ""
resources:
  requests:
    cpu: 100m
    memory: 128Mi
  limits:
    memory: 256Mi
postgresql:
  image: ""
  size: 1Gi
