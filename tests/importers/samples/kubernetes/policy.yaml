kind: ConfigMap
metadata: {name: page}
data: {index.html: "hello"}
---
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  securityContext: {runAsUser: 1000}
  containers:
    - name: db
      image: nomadpy/busybox:local
      args: [httpd, -f, -p, "8080", -h, /www]
      ports: [{containerPort: 8080}]
      resources: {limits: {memory: 32Mi}}
      volumeMounts: [{name: www, mountPath: /www}]
  volumes:
    - name: www
      projected:
        sources:
          - configMap: {name: page}
          - downwardAPI: {items: [{path: meta/namespace, fieldRef: {fieldPath: metadata.namespace}}]}
---
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}
---
kind: NetworkPolicy
metadata: {name: friends}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: friend}}}]}]
---
kind: Pod
metadata: {name: friend, labels: {app: friend}}
spec:
  containers:
    - name: friend
      image: nomadpy/busybox:local
      args:
        - sh
        - -c
        - until page=$(wget -qO- $DB_SERVICE_HOST); do sleep 1; done; echo "$page $(wget -qO- db/meta/namespace)"; sleep 600
      resources: {limits: {memory: 32Mi}}
---
kind: Pod
metadata: {name: stranger}
spec:
  containers:
    - name: stranger
      image: nomadpy/busybox:local
      args: [sh, -c, "for try in 1 2 3 4 5 6 7 8; do wget -qO- db && exit; sleep 1; done; echo denied; sleep 600"]
      resources: {limits: {memory: 32Mi}}
