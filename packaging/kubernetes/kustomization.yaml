# A three-node Quorate cluster with TLS and tokens. It needs the secret quorate-credentials, and an image in your
# registry. docs/guides/packaging.md has the commands, and explains the manifests and scaling.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - statefulset.yaml
  - services.yaml
  - disruption.yaml
  - network.yaml
# Label objects only. `includeSelectors` would add this label to the network policy's client selector and block clients.
labels:
  - pairs:
      app.kubernetes.io/name: quorate
images:
  - name: quorate
    newTag: 0.9.0
configMapGenerator:
  - name: quorate-config
    files:
      - quorate.toml
