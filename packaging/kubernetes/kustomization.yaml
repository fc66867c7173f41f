# A three-node Quorate cluster. Create the secret first:
#
#   kubectl create namespace quorate
#   kubectl -n quorate create secret generic quorate-secrets \
#     --from-literal=cluster-secret="$(head -c 32 /dev/urandom | base64)" \
#     --from-literal=admin-token="$(head -c 32 /dev/urandom | base64)"
#   kubectl -n quorate apply -k packaging/kubernetes
#
# Build the image from the Dockerfile, push it to your registry and name it in an overlay. docs/guides/packaging.md
# explains the manifests and scaling. ../kubernetes-tls adds TLS and access tokens.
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
