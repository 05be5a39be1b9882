{{- if or .Values.gateway.enabled .Values.sidecar.enabled }}
{{- if and .Values.gateway.enabled .Values.sidecar.enabled }}
{{- fail "gateway.enabled and sidecar.enabled are both true, but a release has one policy: set one of them to false" }}
{{- end }}
{{- /* ferry validates the policy. The chart refuses only a file's name and an embedded store. */}}
{{- if not (contains ":" .Values.policy) }}
{{- fail "policy is not the text of a policy with an upstream: pass it with --set-file policy=FILE, after ferry check FILE" }}
{{- end }}
{{- $upstream := (fromYaml .Values.policy).upstream }}
{{- if and (kindIs "map" $upstream) (hasKey $upstream "embedded") (not (or $upstream.endpoints .Values.endpoints .Values.cluster.enabled)) }}
{{- fail "the policy has no upstream.endpoints, and the proxy's image has no embedded store: set endpoints or cluster.enabled" }}
{{- end }}
{{- $files := concat (keys .Values.descriptors.protos) (keys .Values.descriptors.sets) (list "policy.yaml") }}
{{- if ne (len $files) (len (uniq $files)) }}
{{- fail "descriptors.protos, descriptors.sets and policy.yaml share a folder, and a path occurs twice: rename one" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ferry.metadata" (list . "-policy") | nindent 2 }}
data:
  {{- toYaml (dict "policy.yaml" .Values.policy) | nindent 2 }}
  {{- range $path, $text := .Values.descriptors.protos }}
  {{ include "ferry.key" $path }}: {{ toJson $text }}
  {{- end }}
{{- with .Values.descriptors.sets }}
binaryData:
  {{- range $path, $base64 := . }}
  {{ include "ferry.key" $path }}: {{ nospace $base64 | quote }}
  {{- end }}
{{- end }}
{{- end }}
