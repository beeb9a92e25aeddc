apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Secret
    metadata: {name: db-login}
    stringData: {password: "s3cret${NOMAD_DC}"}
    data: {key.bin: AP8KgA==}
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: settings}
    data: {USER: ann}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: dumps}
    spec: {accessModes: [ReadWriteOnce], storageClassName: fast}
  - apiVersion: v1
    kind: Pod
    metadata: {name: dump}
    spec:
      restartPolicy: Never
      containers:
        - name: dump
          image: nomadpy/busybox:local
          command: [sh, -c, 'echo "$URL $(busybox base64 /keys/key.bin)" > /dumps/last; cat /dumps/last']
          envFrom:
            - {prefix: DB_, configMapRef: {name: settings}}
          env:
            - name: PASSWORD
              valueFrom: {secretKeyRef: {name: db-login, key: password}}
            - {name: URL, value: "db://$(DB_USER):$(PASSWORD)@db/$$(DB_USER)"}
          securityContext: {runAsUser: 1000, allowPrivilegeEscalation: false, readOnlyRootFilesystem: true}
          resources: {limits: {memory: 32Mi}}
          volumeMounts:
            - {name: keys, mountPath: /keys, readOnly: true}
            - {name: dumps, mountPath: /dumps}
      volumes:
        - {name: keys, secret: {secretName: db-login}}
        - {name: dumps, persistentVolumeClaim: {claimName: dumps}}
