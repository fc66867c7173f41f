# A follower for one bucket of the cluster in ../kubernetes. deployment.yaml has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deployment.yaml
images:
  - name: quorate
    newTag: 0.9.0
