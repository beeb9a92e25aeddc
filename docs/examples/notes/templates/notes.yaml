apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    matchLabels: {app: notes}
  template:
    metadata:
      labels: {app: notes}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: notes
          image: debian:trixie-slim
          command: [sh, -c, 'echo "$NOTE" >> /data/notes; echo notes: $(cat /data/notes); exec sleep infinity']
          env:
            - {name: NOTE, value: {{ quote .Values.note }}}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
