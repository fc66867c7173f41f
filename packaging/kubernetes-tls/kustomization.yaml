# Adds TLS and access tokens to ../kubernetes (docs/guides/security.md). After creating that directory's secret:
#
#   quorate cert ca
#   quorate cert node quorate --host quorate.quorate.svc $(printf -- '--host quorate-%d.quorate-peers ' $(seq 0 15))
#   install -m 600 /dev/null app.token
#   quorate token create app --file tokens --read '*' --write '*' > app.token
#   kubectl -n quorate create secret generic quorate-tls --from-file=certs/ca.crt --from-file=tokens \
#     --from-file=tls.crt=certs/quorate.crt --from-file=tls.key=certs/quorate.key
#   kubectl -n quorate apply -k packaging/kubernetes-tls
#
# The Redis port then needs TLS too, and a token as the password. The first command on database 0 creates its bucket,
# so add --manage redis0 to that token, or create the bucket with another one.
#
# The certificate lists 16 pods, because TLS libraries reject a wildcard as short as *.quorate-peers. For a cluster that
# already runs, give the clients their tokens first, and then roll out the modes allowed, preferred and required in turn.
# After changing the secret, restart the pods one at a time. The certificate expires after a year.
#
# A command in a pod needs --endpoint https://127.0.0.1:7400 --ca-file /run/secrets/quorate-tls/ca.crt.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - path: statefulset.yaml
