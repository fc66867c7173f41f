# Only the fleet's pods may reach the peer port. With several regions, add the pod addresses of the others as an ipBlock.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: regional-tier
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: regional-tier
  policyTypes: ["Ingress"]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: regional-tier
      ports:
        - port: peer
    - ports:
        - port: http
