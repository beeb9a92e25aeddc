apiVersion: v1
kind: Service
metadata: {name: peers}
spec:
  clusterIP: None
  selector: {app: store}
  ports: [{port: 7000}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  serviceName: peers
  replicas: 2
  selector:
    matchLabels: {app: store}
  template:
    metadata:
      labels: {app: store}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: store
          image: nomadpy/busybox:local
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          command: [sh, -c]
          args:
            - |
              echo $(POD) > /data/index.html
              httpd -p 7000 -h /data
              while sleep 1; do echo "$POD sees $(wget -q -O- http://store-1.peers:7000/)"; done
          resources: {limits: {memory: 32Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: store}
