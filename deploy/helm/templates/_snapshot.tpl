{{/* The name of the gateway's snapshot: an immutable ConfigMap with its files, named by their hash.
Empty if the pods mount NAME-policy instead, as volumes in podSpec do, which cannot know the hash. */}}
{{- define "ferry.snapshot" -}}
{{- $gateway := .Values.gateway -}}
{{- if and $gateway.enabled (not $gateway.hotReload) (not ($gateway.podSpec).volumes) -}}
{{ include "ferry.name" . }}-policy-{{ include "ferry.snapshotFiles" . | sha256sum | trunc 10 }}
{{- end -}}
{{- end }}

{{/* Takes the fields of a ConfigMap. Returns about the most bytes that they add to a release, which
Helm compresses and encodes in base64. Random text takes up to an eighth more than its length.
A plain descriptor set shrinks by more than a fifth, and a gzipped one not at all. */}}
{{- define "ferry.storedBytes" -}}
{{- $bytes := add (toJson .binaryData | len) (div (mul (toJson .data | len) 9) 8) -}}
{{- range .binaryData -}}
  {{- $set := b64dec . -}}
  {{- if and (hasPrefix "\n" $set) (contains ".proto" $set) -}}
    {{- $bytes = sub $bytes (div (len .) 5) -}}
  {{- end -}}
{{- end -}}
{{ $bytes }}
{{- end }}

{{/* Takes the root context and the fields of NAME-policy. Not empty if Helm's 1 MiB holds those twice,
since --reuse-values stores the old values too, and the files in the values, the snapshot and its
copy. Other values count three times, and 48 KiB are left for the chart: lower the budget if the
chart outgrows that. */}}
{{- define "ferry.fitsRelease" -}}
{{- $values := (first .).Values -}}
{{- $files := include "ferry.storedBytes" (include "ferry.files" $values | fromYaml) -}}
{{- $others := include "ferry.storedBytes" (dict "data" (omit $values "policy" "descriptors")) -}}
{{- $bytes := add (mul 3 $files) (mul 2 (include "ferry.storedBytes" (last .))) (mul 3 $others) -}}
{{- if le $bytes (mul 976 1024) }}true{{ end -}}
{{- end }}

{{/* Takes the same. Not empty if those fields fit, or the new files in their place would save nothing. */}}
{{- define "ferry.canKeep" -}}
{{- $new := include "ferry.storedBytes" (include "ferry.files" (first .).Values | fromYaml) -}}
{{- $old := include "ferry.storedBytes" (last .) -}}
{{- if or (le (int $old) (int $new)) (include "ferry.fitsRelease" .) }}true{{ end -}}
{{- end }}

{{/* Not empty if the descriptors are too large for a snapshot. Files of up to 200 KiB never are.
A subchart takes no more, since it cannot see how much of the release its parent needs. */}}
{{- define "ferry.hasLargeFiles" -}}
{{- $files := include "ferry.files" .Values -}}
{{- if gt (len $files) (mul 200 1024) -}}
  {{- $isSubchart := contains "/charts/" .Template.BasePath -}}
  {{- if or $isSubchart (not (include "ferry.fitsRelease" (list . (fromYaml $files)))) }}true{{ end -}}
{{- end -}}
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

{{/* Not empty if the running gateway may have pods that need NAME-policy to stay as it is: its
template says so, or it has pods of an earlier template. `helm template` has no cluster to ask. */}}
{{- define "ferry.mayReload" -}}
{{- $name := include "ferry.name" . -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (print $name "-gateway") -}}
  {{- range .spec.template.spec.volumes -}}
    {{- range $place, $source := (.projected).sources | default (list .) -}}
      {{- if eq (dig "configMap" "name" "" $source) (print $name "-policy") -}}
        {{- /* A later source has only descriptors, and large ones replace those in any case. */ -}}
        {{- if or (eq $place 0) (not (include "ferry.hasLargeFiles" $)) }}true{{ end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- if lt (int .status.observedGeneration) (int .metadata.generation) }}true{{ end -}}
  {{- if lt (int .status.updatedReplicas) (int .status.replicas) }}true{{ end -}}
{{- end -}}
{{- end }}
