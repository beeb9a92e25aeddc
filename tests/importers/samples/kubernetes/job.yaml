apiVersion: batch/v1
kind: Job
metadata: {name: steps}
spec:
  backoffLimit: 2
  completionMode: Indexed
  completions: 1
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsUser: 1000, runAsNonRoot: true}
      initContainers:
        - &step
          name: first
          image: nomadpy/busybox:local
          command: [sh, -c, "sleep 2; echo first >> /work/log"]
          volumeMounts: [{name: work, mountPath: /work}]
          resources: {limits: {memory: 32Mi}}
        - <<: *step
          name: second
          command: [sh, -c, "echo second >> /work/log"]
      containers:
        - <<: *step
          name: last
          command: [sh, -c, "echo $(cat /work/log) part $JOB_COMPLETION_INDEX"]
      volumes:
        - {name: work, emptyDir: {}}
