# A nightly backup of the cluster in ../kubernetes. cronjob.yaml has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - cronjob.yaml
images:
  - name: quorate
    newTag: 0.9.0
