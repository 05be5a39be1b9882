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
{{- /* A gateway that moves to snapshots still has pods that reload this ConfigMap. It keeps its
files until an upgrade finds none of those pods. */}}
{{- $live := dict }}
{{- if and (include "ferry.snapshot" .) (include "ferry.mayReload" .) }}
{{- $live = lookup "v1" "ConfigMap" .Release.Namespace (print (include "ferry.name" .) "-policy") }}
{{- end }}
{{- if not $live }}
{{ include "ferry.files" .Values }}
{{- else if or (include "ferry.hasLargeFiles" .) (not (include "ferry.canKeep" (list . $live))) }}
{{- /* The new pods take their descriptors from here, or the release has no room for the old ones. */}}
{{ include "ferry.files" (dict "policy" (get $live.data "policy.yaml") "descriptors" .Values.descriptors) }}
{{- else }}
{{ pick $live "data" "binaryData" | toYaml }}
{{- end }}
{{- end }}
