# The service of examples/regional_tier.rs as a fleet in one region. Create the secret first:
#
#   kubectl create namespace towns
#   kubectl -n towns create secret generic regional-tier \
#     --from-literal=cluster-secret="$(head -c 32 /dev/urandom | base64)"
#   kubectl -n towns apply -k packaging/kubernetes-fleet
#
# Build an image that has the example's binary and `sleep` on its PATH, push it to your registry and name it in an
# overlay. docs/guides/fleets.md explains the manifests.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deployment.yaml
  - services.yaml
  - disruption.yaml
  - network.yaml
