# Restores a backup into the volume of the pod ferry-0 of kubernetes-cluster.yaml. The steps
# are in docs/store/cluster.md: before this one, the cluster is stopped and its volume claims are
# deleted.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # The StatefulSet finds the claim by this name. If you changed its volumeClaimTemplates,
  # change this as well.
  name: data-ferry-0
  labels: {app: ferry}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: ferry-restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: restore
      image: registry.example/ferry:0.2.0
      args: [snapshot, restore, --from, /dev/stdin, --config, /etc/ferry/ferry-0.yaml]
      # It waits for `kubectl attach`, which sends the backup.
      stdin: true
      stdinOnce: true
      resources:
        requests: {cpu: 100m, memory: 512Mi}
        limits: {memory: 2Gi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: config, mountPath: /etc/ferry, readOnly: true}
        - {name: data, mountPath: /data}
  volumes:
    - name: config
      configMap: {name: ferry-nodes}
    - name: data
      persistentVolumeClaim: {claimName: data-ferry-0}
