apiVersion: apps/v1
kind: Deployment
metadata:
  name: front
spec:
  replicas: 1
  revisionHistoryLimit: 3
  selector:
    matchLabels: {app.kubernetes.io/name: front}
  template:
    metadata:
      labels: {app.kubernetes.io/name: front}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: httpd
          image: nomadpy/busybox:local
          command: [httpd, -f, -p, "8080", -h, /www]
          ports:
            - {name: http, containerPort: 8080}
          resources:
            requests: {cpu: 50m, memory: 16Mi}
            limits: {memory: 32Mi}
          readinessProbe:
            httpGet:
              port: http
              httpHeaders: [{name: X-Probe, value: ready}]
            periodSeconds: 1
          livenessProbe:
            tcpSocket: {port: 8080}
            initialDelaySeconds: 60
            periodSeconds: 1
          volumeMounts:
            - {name: pages, mountPath: /www}
      volumes:
        - name: pages
          configMap: {name: pages}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: pages}
data:
  index.html: |
    Grüße, {{ user }} ${NOMAD_DC}
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  selector: {app.kubernetes.io/name: front}
  ports:
    - {port: 80, targetPort: http}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: front}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: front}
  maxReplicas: 3
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 70}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: visit}
spec:
  schedule: "30 2 * * *"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers:
            - name: visit
              image: nomadpy/busybox:local
              args: [wget, -q, -O-, "http://site.default.svc.cluster.local/"]
              resources: {limits: {memory: 32Mi}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: site}
