apiVersion: apps/v1
kind: DaemonSet
metadata: {name: collector, namespace: monitoring}
spec:
  selector:
    matchLabels: {app: collector}
  template:
    metadata:
      labels: {app: collector}
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: kubernetes.io/arch, operator: In, values: [amd64, arm64]}
                  - {key: example.org/quiet, operator: DoesNotExist}
      containers:
        - name: collector
          image: nomadpy/busybox:local
          command: [sh, -c, "echo collecting on $NODE; exec sleep 600"]
          env:
            - name: NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources: {limits: {memory: 32M}}
