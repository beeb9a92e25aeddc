apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "kinto.labels" . | nindent 4 }}
type: Opaque
data:
  password: {{ required "password is required" .Values.password | b64enc | quote }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "kinto.labels" . | nindent 4 }}
data:
  kinto.ini: |
    [server:main]
    use = egg:waitress#main
    host = 0.0.0.0
    port = %(http_port)s

    [app:main]
    use = egg:kinto
    kinto.storage_backend = {{ .Values.storageBackend }}
    kinto.permission_backend = kinto.core.permission.postgresql
    kinto.cache_backend = kinto.core.cache.memory
    multiauth.policies = basicauth
