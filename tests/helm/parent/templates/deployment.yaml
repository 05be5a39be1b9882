apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
      # With Istio, its proxy answers ferry's probes and must start first.
      annotations: {sidecar.istio.io/nativeSidecar: "true"}
    spec:
      # Enough for the application's drain and then ferry's, of 30 s at most.
      terminationGracePeriodSeconds: 60
      initContainers:
        {{- include "ferry.sidecar" .Subcharts.ferry | nindent 8 }}
      containers:
        - name: shop
          image: registry.example/shop:1.0.0
          args: [--orders=127.0.0.1:1229]
      volumes:
        {{- include "ferry.volumes" .Subcharts.ferry | nindent 8 }}
