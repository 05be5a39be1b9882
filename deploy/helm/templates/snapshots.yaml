{{- /* Creates the gateway's snapshot, and deletes those that no ReplicaSet mounts.

A snapshot is a hook, since Helm deletes an ordinary object that a revision drops before the new
pods are ready, and an old pod could then not be replaced. resource-policy alone does not do:
Helm 3 cannot roll back to an object that it has kept. */}}
{{- with $snapshot := include "ferry.snapshot" . }}
{{- $name := include "ferry.name" $ }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ferry.metadata" (list $ (trimPrefix $name $snapshot)) | nindent 2 }}
    app.kubernetes.io/component: policy-snapshot
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/resource-policy: keep
immutable: true
{{ include "ferry.files" $ }}

{{- /* Under `helm template` the lookup is empty, so its output holds no hook that deletes. */}}
{{- with lookup "v1" "ConfigMap" $.Release.Namespace "" }}
{{- $snapshots := list $snapshot }}
{{- range .items }}
{{- $isSnapshot := eq (dig "metadata" "labels" "app.kubernetes.io/component" "" .) "policy-snapshot" }}
{{- if and $isSnapshot (regexMatch (printf "^%s-policy-[0-9a-f]{10}$" $name) .metadata.name) }}
{{- $snapshots = append $snapshots .metadata.name }}
{{- end }}
{{- end }}
{{- $mounted := include "ferry.mounted" $ | fromJson }}
{{- range uniq $snapshots }}
{{- $isNeeded := or (eq . $snapshot) (hasKey $mounted .) }}
---
# Deletes a snapshot: Helm replaces it with this empty hook, and then deletes the hook.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ferry.metadata" (list $ (trimPrefix $name .)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ ternary "post-delete" "post-upgrade,post-delete" $isNeeded }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- end }}
{{- end }}
