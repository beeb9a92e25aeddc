{{- define "kinto.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "kinto.labels" -}}
{{ include "kinto.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "kinto.container" -}}
image: {{ required "image is required" .Values.image | quote }}
imagePullPolicy: IfNotPresent
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
env:
  - name: PASSWORD
    valueFrom:
      secretKeyRef:
        name: {{ .Release.Name }}
        key: password
  - name: KINTO_STORAGE_URL
    value: postgresql://kinto:$(PASSWORD)@{{ .Release.Name }}-postgresql:5432/kinto
  - name: KINTO_PERMISSION_URL
    value: $(KINTO_STORAGE_URL)
  - name: KINTO_USERID_HMAC_SECRET
    value: $(PASSWORD)
volumeMounts:
  - name: config
    mountPath: /etc/kinto
  - name: tmp
    mountPath: /tmp
resources:
  {{- toYaml .Values.resources | nindent 2 }}
{{- end }}
