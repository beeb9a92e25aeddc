# What charts expect of a pod that does not run as root.
apiVersion: v1
kind: ConfigMap
metadata: {name: scripts}
data:
  prepare: |
    #!/bin/sh -e
    mkdir /scratch/conf /data/db
    echo scratch > /scratch/conf/note
    echo claim > /data/db/note
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: hidden}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: chart-data}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: chart}
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 1
      shareProcessNamespace: true
      securityContext: {runAsUser: 1234, runAsGroup: 1234, fsGroup: 4321}
      initContainers:
        - name: prepare
          image: nomadpy/busybox:local
          command: [/scripts/prepare]
          volumeMounts:
            - {name: scripts, mountPath: /scripts}
            - {name: scratch, mountPath: /scratch}
            - {name: data, mountPath: /data}
      containers:
        - name: main
          image: nomadpy/busybox:local
          command: [sh, -ec]
          args:
            - |
              touch /one/a /two/a /three/a /logs/a
              dd if=/dev/zero of=/dev/null bs=320M count=1 2>/dev/null
              until [ -e /one/hook ]; do sleep 0.1; done
              echo $(cat /conf/note /db/note /secrets/password)
              touch /one/started
              exec sleep 600
          lifecycle: {postStart: {exec: {command: [busybox, touch, /one/hook]}}}
          startupProbe: {exec: {command: [busybox, test, -e, /one/started]}, periodSeconds: 1, timeoutSeconds: 9, failureThreshold: 60}
          volumeMounts:
            - {name: one, mountPath: /one}
            - {name: two, mountPath: /two}
            - {name: three, mountPath: /three}
            - {name: scratch, mountPath: /conf, subPath: conf}
            - {name: scratch, mountPath: /logs, subPath: new/logs}
            - {name: data, mountPath: /db, subPath: db}
            - {name: login, mountPath: /secrets}
        - name: watcher
          image: nomadpy/busybox:local
          command: [sh, -c, 'until [ "$(cat /proc/1/comm)" = sleep ]; do sleep 0.1; done; echo sees main; exec sleep 600']
      volumes:
        - {name: one, emptyDir: {}}
        - {name: two, emptyDir: {}}
        - {name: three, emptyDir: {}}
        - {name: scratch, emptyDir: {}}
        - {name: data, persistentVolumeClaim: {claimName: chart-data}}
        - {name: scripts, configMap: {name: scripts, defaultMode: 0550}}
        - {name: login, secret: {secretName: login, defaultMode: 0400}}
