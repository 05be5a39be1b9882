{{/* A native sidecar, as an item of a pod's initContainers. A parent chart passes .Subcharts.ferry.
It has no readiness probe: an upstream outage would take the whole pod out of its Services. */}}
{{- define "ferry.sidecar" -}}
{{- if not .Values.sidecar.enabled }}{{ fail "the template ferry.sidecar needs sidecar.enabled=true, which creates its ConfigMap" }}{{ end -}}
- {{- include "ferry.proxy" . | nindent 2 }}
  restartPolicy: Always
  ports:
    - {name: admin, containerPort: 9901}
  resources: {{ toJson .Values.sidecar.resources }}
{{- end }}

{{/* What the sidecar mounts, as items of a pod's volumes. An upgrade changes these files in place. */}}
{{- define "ferry.volumes" -}}
{{ include "ferry.volumesFrom" (list . (include "ferry.policySource" .)) }}
{{- end }}

{{- define "ferry.policySource" }}
- configMap:
    name: {{ include "ferry.name" . }}-policy
    items:
      - {key: policy.yaml, path: policy.yaml}
      {{- include "ferry.descriptorItems" (list . "") | indent 6 }}
{{- end }}

{{/* Takes the root context and a prefix for each path. */}}
{{- define "ferry.descriptorItems" -}}
{{- $descriptors := (first .).Values.descriptors -}}
{{- range concat (keys $descriptors.protos) (keys $descriptors.sets) | sortAlpha }}
- {key: {{ include "ferry.key" . }}, path: {{ print (last $) . | quote }}}
{{- end }}
{{- end }}

{{/* Takes the root context and the sources of the policy's files, as text. */}}
{{- define "ferry.volumesFrom" -}}
{{- $sources := last . -}}
{{- with first . -}}
- name: ferry-policy
  projected:
    sources:
      {{- trim $sources | nindent 6 }}
      {{- range .Values.descriptors.configMaps }}
      - configMap: {name: {{ quote . }}}
      {{- end }}
{{- range $index, $secret := .Values.secrets }}
- name: ferry-secret-{{ $index }}
  secret: {secretName: {{ quote $secret }}}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes values. Returns their policy and descriptors, as the fields of a ConfigMap. */}}
{{- define "ferry.files" -}}
data:
  {{- toYaml (dict "policy.yaml" .policy) | nindent 2 }}
  {{- range $path, $text := (.descriptors).protos }}
  {{ include "ferry.key" $path }}: {{ toJson $text }}
  {{- end }}
{{- with (.descriptors).sets }}
binaryData:
  {{- range $path, $base64 := . }}
  {{ include "ferry.key" $path }}: {{ nospace $base64 | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A path's key in the ConfigMap, where slashes are not allowed. */}}
{{- define "ferry.key" -}}
{{ printf "%s-%s" (sha256sum . | trunc 8) (base .) | quote }}
{{- end }}

{{/* The fields that the gateway's and the sidecar's containers share. Prometheus finds them by the
names ferry and admin (deploy/prometheus/kubernetes.yml). */}}
{{- define "ferry.proxy" -}}
name: ferry
{{ include "ferry.imageFields" (list . "-sidecar" .Values.image.digest) }}
args:
  - proxy
  - --policy=/etc/ferry/policy.yaml
  - --admin={{ .Values.bindAddress }}:9901
  {{- if .Values.gateway.enabled }}
  - --listen={{ .Values.bindAddress }}:{{ .Values.gateway.port }}
  {{- end }}
  {{- range .Values.endpoints }}
  - {{ printf "--upstream=%s" . | quote }}
  {{- else }}
  {{- if .Values.cluster.enabled }}
  - --upstream=http://{{ include "ferry.name" . }}:1228
  {{- end }}
  {{- end }}
{{- if .Values.gateway.enabled }}
{{ include "ferry.env" (list .Values.gateway 4 (include "ferry.gatewayEnv" . | fromYamlArray)) }}
{{- else }}
{{ include "ferry.env" (list .Values.sidecar 2 list) }}
{{- end }}
{{ include "ferry.liveProbes" 60 }}
securityContext: {{- include "ferry.securityContext" . | nindent 2 }}
volumeMounts:
  - {name: ferry-policy, mountPath: /etc/ferry, readOnly: true}
  {{- range $index, $secret := .Values.secrets }}
  - {name: ferry-secret-{{ $index }}, mountPath: /etc/ferry-secrets/{{ $secret }}, readOnly: true}
  {{- end }}
{{- end }}
