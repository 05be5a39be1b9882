{{/* The name of the gateway's snapshot: an immutable ConfigMap with its files, named by their hash.
Empty if the pods mount NAME-policy instead, as volumes in podSpec do, which cannot know the hash. */}}
{{- define "ferry.snapshot" -}}
{{- $gateway := .Values.gateway -}}
{{- if and $gateway.enabled (not $gateway.hotReload) (not ($gateway.podSpec).volumes) -}}
{{ include "ferry.name" . }}-policy-{{ include "ferry.files" . | sha256sum | trunc 10 }}
{{- end -}}
{{- end }}

{{/* The ConfigMaps that the gateway's ReplicaSets mount, as JSON: each name with its number of pods.
`helm template` has no cluster to ask, so it finds none. */}}
{{- define "ferry.mounted" -}}
{{- $app := printf "%s-gateway" (include "ferry.name" .) -}}
{{- $pods := dict -}}
{{- range $set := (lookup "apps/v1" "ReplicaSet" .Release.Namespace "").items -}}
  {{- if eq (dig "metadata" "labels" "app" "" $set) $app -}}
    {{- range $volume := $set.spec.template.spec.volumes -}}
      {{- range $source := ($volume.projected).sources | default (list $volume) -}}
        {{- with ($source.configMap).name -}}
          {{- $_ := set $pods . (add (get $pods . | default 0) $set.spec.replicas) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toJson $pods -}}
{{- end }}
