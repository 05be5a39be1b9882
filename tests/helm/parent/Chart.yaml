# An application's chart that runs ferry as a sidecar.
apiVersion: v2
name: shop
version: 0.1.0
dependencies:
  - {name: ferry, version: ">=0.1.0", repository: "file://../../../deploy/helm"}
