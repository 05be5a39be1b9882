{{/* The name of the gateway's snapshot: an immutable ConfigMap with its files, named by their hash.
Empty if the pods mount NAME-policy instead, as volumes in podSpec do, which cannot know the hash. */}}
{{- define "ferry.snapshot" -}}
{{- $gateway := .Values.gateway -}}
{{- if and $gateway.enabled (not $gateway.hotReload) (not ($gateway.podSpec).volumes) -}}
{{ include "ferry.name" . }}-policy-{{ include "ferry.snapshotFiles" . | sha256sum | trunc 10 }}
{{- end -}}
{{- end }}

{{/* Not empty if the descriptors are too large for a snapshot. Helm stores a release in 1 MiB, and
would have them four times: in the values, in NAME-policy, in the snapshot and in its copy. */}}
{{- define "ferry.hasLargeFiles" -}}
{{- if gt (include "ferry.files" .Values | len) (mul 200 1024) }}true{{ end -}}
{{- end }}

{{- define "ferry.snapshotFiles" -}}
{{- if include "ferry.hasLargeFiles" . -}}
{{ include "ferry.files" (pick .Values "policy") }}
{{- else -}}
{{ include "ferry.files" .Values }}
{{- end -}}
{{- end }}

{{/* The sources of a volume with the snapshot's files. The snapshot or its copy may be missing, and
their files are equal. The API refuses a path that occurs twice, so one source writes it as ./PATH. */}}
{{- define "ferry.snapshotSources" -}}
{{- $snapshot := include "ferry.snapshot" . -}}
{{- $isLarge := include "ferry.hasLargeFiles" . -}}
{{- range $name, $prefix := dict $snapshot "./" (print $snapshot "-copy") "" }}
- configMap:
    name: {{ $name }}
    optional: true
    items:
      - {key: policy.yaml, path: {{ $prefix }}policy.yaml}
      {{- if not $isLarge }}{{ include "ferry.descriptorItems" (list $ $prefix) | indent 6 }}{{ end }}
{{- end }}
{{- with and $isLarge (include "ferry.descriptorItems" (list . "")) }}
- configMap:
    name: {{ include "ferry.name" $ }}-policy
    items: {{- indent 6 . }}
{{- end }}
{{- end }}

{{/* Not empty if the running gateway may have pods that take their policy from NAME-policy: its
template says so, or it has pods of an earlier template. `helm template` has no cluster to ask. */}}
{{- define "ferry.mayReload" -}}
{{- $name := include "ferry.name" . -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (print $name "-gateway") -}}
  {{- range .spec.template.spec.volumes -}}
    {{- $source := (.projected).sources | default (list .) | first -}}
    {{- if eq (dig "configMap" "name" "" $source) (print $name "-policy") }}true{{ end -}}
  {{- end -}}
  {{- if lt (int .status.observedGeneration) (int .metadata.generation) }}true{{ end -}}
  {{- if lt (int .status.updatedReplicas) (int .status.replicas) }}true{{ end -}}
{{- end -}}
{{- end }}
