{{- /* The gateway's snapshot, and a copy for installers that skip hooks.

The snapshot is a hook, since Helm deletes an ordinary object that a revision drops before the new
pods are ready, and an old pod could then not be replaced. resource-policy alone does not do:
Helm 3 cannot roll back to an object that it has kept. The copy has a name of its own, since
Helm 4 gives hooks to a post-renderer, and kustomize refuses two objects of one name. */}}
{{- with $snapshot := include "ferry.snapshot" . }}
{{- $suffix := trimPrefix (include "ferry.name" $) $snapshot }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ferry.metadata" (list $ $suffix) | nindent 2 }}
    app.kubernetes.io/component: policy-snapshot
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/resource-policy: keep
immutable: true
{{ include "ferry.snapshotFiles" $ }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ferry.metadata" (list $ (print $suffix "-copy")) | nindent 2 }}
    app.kubernetes.io/component: policy-snapshot
immutable: true
{{ include "ferry.snapshotFiles" $ }}
{{- end }}
