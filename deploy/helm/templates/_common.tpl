{{/* The cluster's name, and the prefix of all others. It leaves room for their suffixes. */}}
{{- define "ferry.name" -}}
{{- $name := printf "%s-%s" .Release.Name (lower .Chart.Name) -}}
{{- if contains .Chart.Name .Release.Name }}{{ $name = .Release.Name }}{{ end -}}
{{- if gt (len $name) 52 -}}
{{- $name = printf "%s-%s" (trunc 43 $name) (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- replace "." "-" $name -}}
{{- end }}

{{/* Takes the root context and the suffix of an object's name. */}}
{{- define "ferry.metadata" -}}
{{- $root := first . -}}
name: {{ include "ferry.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: ferry
  app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{/* A container's image. Takes the root context, the tag's suffix and the digest. */}}
{{- define "ferry.imageFields" -}}
{{- $root := first . -}}
image: "{{ include "ferry.image" $root }}{{ index . 1 }}{{ with last . }}@{{ . }}{{ end }}"
{{- with $root.Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{- define "ferry.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* A container's environment. Takes the workload's values, its threads and its own variables.
Each thread takes memory, and without a CPU limit their number would follow the machine. */}}
{{- define "ferry.env" -}}
{{- $values := first . -}}
{{- $own := append (last .) (dict "name" "FERRY_LOG_FORMAT" "value" "json") -}}
{{- if not (($values.resources).limits).cpu -}}
{{- $own = append $own (dict "name" "TOKIO_WORKER_THREADS" "value" (index . 1 | toString)) -}}
{{- end -}}
{{- $given := dict -}}
{{- range $values.env }}{{ $_ := set $given .name . }}{{ end -}}
env:
  {{- /* A replacement keeps its place, since $(NAME) sees only earlier variables. */}}
  {{- range $own }}
  - {{ get $given .name | default . | toJson }}
  {{- $_ := unset $given .name }}
  {{- end }}
  {{- range $values.env }}
  {{- if hasKey $given .name }}
  - {{ toJson . }}
  {{- end }}
  {{- end }}
{{- with $values.envFrom }}
envFrom: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Takes a pod's spec as text, and the fields that replace its own. */}}
{{- define "ferry.podSpec" -}}
{{- $spec := fromYaml (first .) -}}
{{- with $spec.Error }}{{ fail . }}{{ end -}}
{{- range $field, $value := last . }}{{ $_ := set $spec $field $value }}{{ end -}}
{{- toYaml $spec -}}
{{- end }}

{{/* Takes the root context and a key of `ids`. Returns that field, or nothing if it is "" or null. */}}
{{- define "ferry.id" -}}
{{- $id := index ((first .).Values.ids | default dict) (last .) -}}
{{- if not (or (kindIs "invalid" $id) (kindIs "string" $id)) }}{{ last . }}: {{ int64 $id }}{{ end -}}
{{- end }}

{{/* Set on the container, since a sidecar's pod belongs to another chart. */}}
{{- define "ferry.securityContext" -}}
runAsNonRoot: true
{{- range list "runAsUser" "runAsGroup" }}
{{- with include "ferry.id" (list $ .) }}
{{ . }}
{{- end }}
{{- end }}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Takes the seconds that a start may take. Neither probe depends on the upstream or the peers,
which a restart would not bring back. */}}
{{- define "ferry.liveProbes" -}}
startupProbe:
  httpGet: {path: /live, port: 9901}
  periodSeconds: 1
  failureThreshold: {{ . }}
livenessProbe:
  httpGet: {path: /live, port: 9901}
  periodSeconds: 10
  failureThreshold: 6
{{- end }}

{{/* For a container behind a Service. The sleep lets new calls go elsewhere before the drain. */}}
{{- define "ferry.readiness" -}}
readinessProbe:
  httpGet: {path: /ready, port: 9901}
  periodSeconds: 5
lifecycle:
  preStop:
    sleep: {seconds: 5}
{{- end }}

{{- define "ferry.ingress" -}}
- from: {{ toJson .Values.networkPolicy.clients }}
  ports: [{port: grpc}]
- from: {{ toJson .Values.networkPolicy.monitoring }}
  ports: [{port: admin}]
{{- end }}
